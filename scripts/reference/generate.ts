/**
 * Generates the pages of docs/reference in memory, for `npm run docs` and for the test that the files are up to date.
 *
 * Invariant: the pages depend only on the sources. They contain no date, commit, line number or absolute path.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import ts from 'typescript'
import { apiPages } from './api.js'
import { commandsPage } from './commands.js'
import { metricsPage } from './metrics.js'
import { optionsPage } from './options.js'

const root = fileURLToPath(new URL('../../..', import.meta.url))
export const referenceDirectory = join(root, 'docs/reference')

export interface Reference {
  /** The text of each page, by its path in docs/reference. */
  readonly pages: ReadonlyMap<string, string>
  /** What is wrong with the comments in the sources, such as a broken link or an option without a description. */
  readonly problems: readonly string[]
}

export async function generateReference(): Promise<Reference> {
  const entryPoints = entryPointFiles()
  const optionTypes = join(root, 'scripts/reference/option-types.ts')
  // Parsing the sources is much of the cost, so the API and the options share one program. It is never type-checked.
  const { config } = ts.readConfigFile(join(root, 'tsconfig.json'), ts.sys.readFile)
  const { options } = ts.convertCompilerOptionsFromJson(config.compilerOptions, root)
  const program = ts.createProgram([...entryPoints.values(), optionTypes], {
    ...options,
    typeRoots: [join(root, 'node_modules/@types')],
  })
  const problems = new Set<string>()
  const report = (problem: string) => void problems.add(problem)
  const pages = new Map([
    ['options.md', optionsPage(program, optionTypes, report)],
    ['commands.md', commandsPage()],
    ['metrics.md', metricsPage()],
  ])
  for (const [name, text] of await apiPages(program, entryPoints, report)) pages.set(`api/${name}`, text)
  return { pages, problems: [...problems] }
}

/** The source file of each entry point, by the name under which it is imported. */
function entryPointFiles(): Map<string, string> {
  const { exports } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as {
    exports: Record<string, { default: string }>
  }
  const modules = Object.entries(exports).filter(([path]) => path !== './package.json')
  return new Map(
    modules.map(([path, target]) => [
      `quorate${path.slice(1)}`,
      join(root, target.default.replace(/dist\/bundle(.*)js$/, 'src$1ts')),
    ]),
  )
}

/**
 * Runs the code blocks of one page in order, as a reader would: in one directory, with one shell, against real stores.
 *
 * Invariants:
 * 1. The code runs as written, except that the manual's ports are replaced by free ones.
 * 2. Every process that the page starts belongs to a process group that is killed: the shell's at the end of the page,
 *    and the script host's after a failure or the last page.
 */
import { existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { basename, delimiter, dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import ts from 'typescript'
import { freePorts } from '../../support/directories.js'
import { type CodeBlock, codeBlocksOf, expectOutput, isProgram } from './code-blocks.js'
import { Interpreter, marker } from './interpreter.js'
import { read, root } from './pages.js'
import { createReaderProject } from './reader-project.js'
import type { HostRequest } from './script-host.js'

const manualPorts = /\b(?:700[1-9]|808\d)\b/g
const hostProgram = fileURLToPath(new URL('./script-host.js', import.meta.url))
/** These modules change a process for good, so no other page may follow them in it. */
const lastingImports = /'node:test'|'@opentelemetry\//

export const setupFileOf = (page: string): string => `test/docs/setups/${basename(page, '.md')}.mjs`
export const setupOf = (page: string): string =>
  existsSync(join(root, setupFileOf(page))) ? read(setupFileOf(page)) : ''

/** Removes the types of a TypeScript block. */
function toJavaScript({ language, code }: CodeBlock): string {
  if (language === 'js') return code
  const compilerOptions = { target: ts.ScriptTarget.ESNext, module: ts.ModuleKind.ESNext }
  return ts.transpileModule(code, { compilerOptions }).outputText
}

function usesUndeclaredStore(code: string): boolean {
  const withoutComments = code.replace(/(?:^|\s)\/[/*].*/g, '')
  return /(?<![.\w])store[.,)]/.test(withoutComments) && !/\b(?:const|let|using) store\b/.test(code)
}

/** Runs pages one at a time, in one reader's project and one script host. */
class PageRunner {
  readonly #project = createReaderProject()
  readonly #env = {
    ...process.env,
    PATH: `${join(this.#project, 'node_modules/.bin')}${delimiter}${process.env.PATH}`,
    TEST_SUPPORT: new URL('../../support/', import.meta.url).href,
  }
  #host: Interpreter | undefined

  /**
   * Runs a page in a new directory of the project, and rejects with the page and line of the first block that fails or
   * prints something else than the page says.
   */
  async run(page: string, text = read(page), setup = setupOf(page)): Promise<void> {
    const directory = mkdtempSync(join(this.#project, 'page-'))
    // Pages name files of the installed package by a relative path.
    symlinkSync(join(this.#project, 'node_modules'), join(directory, 'node_modules'))
    const written = [...new Set(`${text} ${setup}`.match(manualPorts))].sort()
    const [nodePort, ...ports] = await freePorts(written.length + 1)
    const withFreePorts = (code: string) => code.replace(manualPorts, (port) => String(ports[written.indexOf(port)]))
    const save = (name: string, code: string): string => {
      const path = join(directory, name)
      mkdirSync(dirname(path), { recursive: true })
      writeFileSync(path, code, { mode: 0o755 })
      return path
    }

    let shell: Interpreter | undefined
    const runScript = (name: string, code: string, place: string): Promise<string> => {
      const usesStore = usesUndeclaredStore(code)
      return this.#ask({ path: save(name, code), usesStore, listen: `127.0.0.1:${nodePort}` }, place)
    }
    const runShell = (name: string, code: string, place: string): Promise<string> => {
      const env = { ...this.#env, BASH_ENV: './.setup.sh' }
      shell ??= new Interpreter('bash', ['-e', '-o', 'pipefail'], directory, env)
      return shell.run(`source '${save(name, code)}' </dev/null; echo '${marker}'`, place)
    }

    try {
      if (setup !== '') await runScript('.setup.mjs', withFreePorts(setup), setupFileOf(page))
      for (const block of codeBlocksOf(withFreePorts(text))) {
        const place = `${page}:${block.line}`
        if (block.file !== undefined) save(block.file, block.code)
        else if (isProgram(block) && block.needs === undefined) {
          const output =
            block.language === 'sh'
              ? await runShell(`.${block.line}.sh`, block.code, place)
              : await runScript(`.${block.line}.mjs`, toJavaScript(block), place)
          expectOutput(block, output, place)
        }
      }
      await shell?.end(`The shell of ${page}`)
      const place = `The process that ran the examples of ${page}`
      if (this.#host !== undefined) await this.#ask('end of page', place)
      if (lastingImports.test(text)) await this.#endHost(place)
    } catch (error) {
      this.#killHost()
      throw error
    } finally {
      shell?.kill()
    }
  }

  async close(): Promise<void> {
    try {
      await this.#endHost('The process that ran the examples')
    } finally {
      this.#killHost()
      rmSync(this.#project, { recursive: true, force: true })
    }
  }

  #ask(request: HostRequest, place: string): Promise<string> {
    this.#host ??= new Interpreter(process.execPath, [hostProgram, marker], this.#project, this.#env)
    return this.#host.run(JSON.stringify(request), place)
  }

  async #endHost(place: string): Promise<void> {
    await this.#host?.end(place)
    this.#host = undefined
  }

  #killHost(): void {
    this.#host?.kill()
    this.#host = undefined
  }
}

/** Gives the tests of the current suite one runner. */
export function usePageRunner(): (page: string, text?: string, setup?: string) => Promise<void> {
  let runner: PageRunner | undefined
  after(() => runner?.close())
  return (...page) => {
    runner ??= new PageRunner()
    return runner.run(...page)
  }
}

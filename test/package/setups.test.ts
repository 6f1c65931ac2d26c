/**
 * Tests the packed and installed package with the compilers, test runners and bundlers of applications. Each setup runs
 * the scenarios of setup-sources.ts. A setting that a setup needs is read from the manual.
 */
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { transformSync } from 'esbuild'
import { read } from '../docs/support/pages.js'
import { thorough } from '../support/thorough.js'
import { application, expected, job, testsFor } from './support/setup-sources.js'
import { createProject, npmInstall, pack, programTimeoutMs, run } from './support/toolchains.js'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const specifiers = Object.keys(JSON.parse(read('package.json')).exports)
  .filter((path) => path !== './package.json')
  .map((path) => `quorate${path.slice(1)}`)

/** Each major version of Jest has a project of its own inside the application, which provides these tools. */
const tools = [
  'typescript@6.0.3',
  'typescript-7@npm:typescript@7.1.2',
  '@types/node@26.6.13',
  'vitest@5.1.2',
  'vite@8.4.6',
]
const latestJest = '30.5.2'
const jestVersions = ['29.7.0', latestJest]
/** The modes that CI runs, in the latest Jest. The others combine these with a compiler, or load quorate less often. */
const usualJestModes = ['CommonJS', 'ES modules and resetModules']
const tsJest = 'ts-jest@29.4.16'

/** A `.ts` file is CommonJS here, because the project has no `type`. */
const compilations = [
  { module: 'node16', moduleResolution: 'node16', extensions: ['ts', 'mts'] },
  { module: 'nodenext', moduleResolution: 'nodenext', extensions: ['ts', 'mts'] },
  { module: 'esnext', moduleResolution: 'bundler', extensions: ['mts'] },
]
/** CI compiles with the setting that needs the `.d.cts` files. pack.test.ts checks that the entry points resolve with all. */
const usualModule = 'node16'
const strictOptions = {
  target: 'es2020',
  lib: ['es2020'],
  types: ['node'],
  strict: true,
  exactOptionalPropertyTypes: true,
}

/** Fails to compile if an entry point has no types, if they are `any`, or if an application cannot extend them. */
const typeChecks = `
  ${specifiers.map((specifier, index) => `export * as entry${index} from '${specifier}'`).join('\n')}
  import { fromItems, type Node, toArray } from 'quorate'
  declare module 'quorate/mapreduce' {
    interface RegisteredJobs { lines: typeof import('./job.js') }
  }
  declare const node: Node
  // @ts-expect-error
  node.mapReduce({ job: 'unregistered', input: fromItems([]), output: toArray() })`

/** Returns the code in the second column of a table's row. */
function settingOf(page: string, setup: string): string {
  const row = read(page).split(`\n| ${setup} | \``)[1] ?? expect.fail(`${page} has no setting for ${setup}`)
  return row.split('`')[0]!
}

const environmentFor = (setup: string): NodeJS.ProcessEnv =>
  Object.fromEntries([settingOf('docs/start/installation.md', setup).split('=')])

describe('a project with the packed package', function () {
  this.timeout(3 * programTimeoutMs)
  let tempDirectory: string
  let project: string

  function write(path: string, content: string | object): void {
    mkdirSync(dirname(join(project, path)), { recursive: true })
    writeFileSync(join(project, path), typeof content === 'string' ? content : JSON.stringify(content))
  }

  const steps = new Map<string, Promise<unknown>>()
  /** Shares a step between the tests that need it, so that each of them can also run alone. */
  function once(name: string, step: () => Promise<unknown>): Promise<unknown> {
    if (!steps.has(name)) steps.set(name, step())
    return steps.get(name)!
  }

  function compile({ extensions, ...options }: (typeof compilations)[number]): Promise<unknown> {
    const directory = options.module
    for (const extension of extensions) write(`${directory}/application.${extension}`, application)
    for (const extension of ['ts', ...extensions]) write(`${directory}/job.${extension}`, job)
    write(`${directory}/checks.ts`, typeChecks)
    write(`${directory}/tsconfig.json`, {
      compilerOptions: { ...strictOptions, ...options, skipLibCheck: false, skipDefaultLibCheck: true },
    })
    return run([process.execPath, 'node_modules/typescript-7/bin/tsc', '-p', directory], project)
  }

  async function installJest(version: string): Promise<void> {
    const directory = createProject(join(project, version))
    await run([...npmInstall, '--ignore-scripts', '--legacy-peer-deps', `jest@${version}`, tsJest], directory)
    const tests = testsFor('@jest/globals', 'jest')
    write(`${version}/commonjs.test.js`, transformSync(tests, { format: 'cjs' }).code)
    write(`${version}/module.test.mjs`, tests)
    write(`${version}/typescript.test.ts`, tests)
    write(`${version}/tsconfig.json`, { compilerOptions: { ...strictOptions, module: 'commonjs' } })
  }

  async function bundle(file: string, ...flags: string[]): Promise<string> {
    const format = file.endsWith('.mjs') ? 'esm' : 'cjs'
    const common = ['application.ts', '--bundle', '--platform=node', `--format=${format}`, `--outfile=out/${file}`]
    await run([join(root, 'node_modules/.bin/esbuild'), ...common, ...flags], project)
    return `out/${file}`
  }

  before(async () => {
    tempDirectory = mkdtempSync(join(tmpdir(), 'quorate-setups-'))
    project = createProject(join(tempDirectory, 'project'))
    await run([...npmInstall, await pack(tempDirectory), ...tools], project)
    write('application.ts', application)
    write('job.mjs', job)
  })

  after(() => rmSync(tempDirectory, { recursive: true, force: true }))

  const node = (args: string[], environment: NodeJS.ProcessEnv = {}, directory = '.') =>
    run([process.execPath, ...args], join(project, directory), {
      JOB: join(project, 'job.mjs'),
      TMPDIR: tempDirectory,
      ...environment,
    })
  const resultsOf = async (file: string, environment: NodeJS.ProcessEnv = {}) =>
    JSON.parse(await node([file], environment))

  it('gets the same exports from require and import', async () => {
    write(
      'same.cjs',
      `const { deepStrictEqual } = require('node:assert')
          for (const specifier of ${JSON.stringify(specifiers)}) {
            const target = require('quorate/package.json').exports[specifier.replace('quorate', '.')].require
            const required = [require(specifier), require('./node_modules/quorate/' + target)]
            import(specifier).then((imported) => required.forEach((exports) => deepStrictEqual({ ...exports }, { ...imported })))
          }`,
    )
    await node(['same.cjs'])
  })

  for (const compilation of compilations) {
    const { module, moduleResolution, extensions } = compilation
    const title = `compiles and runs with module ${module} and moduleResolution ${moduleResolution}`
    it(thorough(title, module !== usualModule), async () => {
      await once(module, () => compile(compilation))
      for (const extension of extensions.map((source) => source.replace('ts', 'js'))) {
        const results = await resultsOf(`${module}/application.${extension}`, { JOB: `${module}/job.${extension}` })
        expect(results, extension).to.deep.equal(expected)
      }
    })
  }

  for (const jest of jestVersions)
    for (const [mode, args, environment] of [
      ['CommonJS', ['commonjs.test.js'], {}],
      ['ts-jest', ['typescript.test.ts', '--preset=ts-jest'], {}],
      ['ES modules', ['--testMatch=**/*.test.mjs'], environmentFor('Jest with ES modules')],
      [
        'ES modules and resetModules',
        ['--testMatch=**/*.test.mjs', '--resetModules'],
        environmentFor('Jest with ES modules'),
      ],
    ] as const) {
      const isUsual = jest === latestJest && usualJestModes.includes(mode)
      it(thorough(`passes its tests in Jest ${jest} with ${mode}`, !isUsual), async () => {
        await once(jest, () => installJest(jest))
        const report = await node(['node_modules/jest/bin/jest.js', '--json', ...args], environment, jest)
        expect(JSON.parse(report)).to.include({ success: true, numPassedTests: 3 })
      })
    }

  it('passes its tests in Vitest', async () => {
    write('vitest/store.test.ts', testsFor('vitest', 'vi'))
    await node(['../node_modules/vitest/vitest.mjs', 'run', '--reporter=json', '--outputFile=out.json'], {}, 'vitest')
    const report = readFileSync(join(project, 'vitest/out.json'), 'utf8')
    expect(JSON.parse(report)).to.include({ success: true, numPassedTests: 3 })
  })

  for (const extension of ['mjs', 'cjs'])
    it(`runs as an esbuild bundle in a .${extension} file that leaves quorate out`, async () => {
      const file = await bundle(`external.${extension}`, settingOf('docs/operations/deployment.md', 'esbuild'))
      expect(await resultsOf(file)).to.deep.equal(expected)
    })

  describe('as an esbuild bundle that contains quorate', () => {
    const advice = 'leave quorate out of the bundle'

    for (const extension of ['mjs', 'cjs'])
      it(`fails with advice in a .${extension} file`, async () => {
        const file = await bundle(`inlined.${extension}`, '--external:quorate/testing')
        // Depending on the format, either the import fails or the calls do.
        expect(await node([file]).catch(String))
          .to.include('NOT_INSTALLED')
          .and.include(advice)
      })

    it('stores data only on a stock LevelDB that is chosen and left out, and fails a job with advice', async () => {
      const banner = "--banner:js=const require = (await import('node:module')).createRequire(import.meta.url);"
      const file = await bundle('addon.mjs', '--external:classic-level', banner)
      expect((await resultsOf(file, { QUORATE_LEVELDB: '' })).local)
        .to.include('NOT_INSTALLED')
        .and.include(advice)
      const results = await resultsOf(file, { QUORATE_LEVELDB: 'stock' })
      expect(results).to.deep.include({ local: expected.local, memory: expected.memory })
      expect(results.node).to.include(advice)
    })
  })
})

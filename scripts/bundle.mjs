/**
 * Turns the compiler's output, `dist/src`, into the code that the package ships, `dist/bundle`. Node.js spends more
 * time on resolving and linking hundreds of small modules than on their code.
 *
 * Invariants:
 * 1. All entry points are built together, so each module exists once, and they share their classes.
 * 2. Nothing is minified, and functions and classes keep their names. Stack traces and `error.name` depend on that.
 * 3. The name of a shared file contains a hash. If the package is replaced under a running process, a later import
 *    fails instead of mixing two releases.
 */
import { chmodSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join, relative } from 'node:path'
import { fileURLToPath } from 'node:url'
import { build } from 'rolldown'
import { dts } from 'rolldown-plugin-dts'
import { standaloneModules } from '../dist/src/base/package-files.js'

const dist = fileURLToPath(new URL('../dist', import.meta.url))
const source = join(dist, 'src')
const target = join(dist, 'bundle')
const manifest = JSON.parse(readFileSync(join(dist, '../package.json'), 'utf8'))

/** The modules that a field of the manifest names, such as `lock/index`. */
const modulesIn = (/** @type {object} */ field) =>
  JSON.stringify(field).match(/(?<=dist\/bundle\/)[^"]*(?=\.js")/g) ?? []

/** The modules that each kind of program or thread starts from. */
const parts = {
  // Every store needs the runner, whose modules would otherwise add small files.
  api: ['index', 'mapreduce/runner'],
  local: ['index', 'node/local-store'],
  node: ['index', 'node/check-node-values', 'node/assemble-client', 'node/thread/assemble-threaded'],
  open: ['node/environment/open-configured'],
  tcp: ['transport/tcp'],
  queue: ['queue/index'],
  status: ['status/index'],
  engine: ['node/thread/engine-main'],
  log: ['engine/storage/log/log-thread-main'],
  jobs: ['mapreduce/job-roles'],
  task: ['mapreduce/task/process-main'],
  command: ['command/program'],
  keys: ['command/data'],
  // Stores share the rest of `run`, and must not load the command with it.
  runCommand: ['command/jobs/run'],
  run: ['command/jobs/run', 'node/run-directory', 'node/file-jobs', 'mapreduce/job-roles'],
}

/**
 * Node.js resolves every import of every file, and a file for each combination of parts would double their number.
 * The first list whose first part imports a module has the only parts that count in the name of the module's file.
 */
const layers = [
  ['command', 'api', 'node', 'open', 'jobs'],
  ['api', 'engine', 'log', 'task'],
  ['node', 'local', 'queue', 'engine', 'log', 'task', 'run'],
]

/**
 * Returns a function that names a module's file after the parts that import it. Left to itself, the bundler would also
 * separate the modules of every subcommand, and a store would load twice as many files.
 * @returns {(id: string, context: import('rolldown').ChunkingContext) => string | null}
 */
function fileNamer() {
  /** @type {{ name: string, ids: Set<string> }[] | undefined} */
  let imported
  return (id, context) => {
    imported ??= Object.entries(parts).map(([name, modules]) => {
      const ids = new Set(modules.map((module) => join(source, `${module}.js`)))
      for (const each of ids) {
        const info = context.getModuleInfo(each)
        if (info === null) throw new Error(`The part "${name}" names ${each}, which is not in the bundle`)
        for (const next of info.importedIds) ids.add(next)
      }
      return { name, ids }
    })
    // An entry point may run a program, so it must not share a file that others import.
    if (context.getModuleInfo(id)?.isEntry) return null
    // A helper of the API that imports at most the errors is too small for a file of its own, so it joins the errors.
    const isInApi = imported.some(({ name, ids }) => name === 'api' && ids.has(id))
    const isSmall = /(?:on-demand|package-files)\.js$/.test(id) || context.getModuleInfo(id)?.importedIds.length === 0
    const isHelper = isInApi && id.startsWith(join(source, 'base')) && isSmall
    const module = isHelper ? join(source, 'base/errors.js') : id
    const importers = imported.flatMap(({ name, ids }) => (ids.has(module) ? [name] : []))
    const layer = layers.find(([first = '']) => importers.includes(first)) ?? importers
    return layer.filter((name) => importers.includes(name)).join('-') || null
  }
}

const tracedFrom = ['index.js', 'mapreduce/index.js']

/** A function that is never called. File tracers follow `require.resolve` in an ES module, and bundlers do not. */
const tracingHint = (/** @type {string} */ from) =>
  `const tracedFiles = () => require.resolve('${from.includes('/') ? '..' : '.'}/traced-files.cjs')`

/** Names the files that are loaded by a computed path, for builds that copy only the files that the code names. */
function writeTracedFiles() {
  const modules = new Set([...standaloneModules, 'index', 'queue/index', 'lock/index', 'transport/tcp'])
  const code = `// This file never runs. It tells file tracers, such as that of Next.js, what else the package needs.
const { readdirSync } = require('node:fs')
const { join } = require('node:path')
require('fs-native-extensions')
readdirSync(join(__dirname, '../native'))
readdirSync(join(__dirname, '../../../fs-native-extensions/prebuilds'))
${[...modules].map((module) => `import('./${module}.js')`).join('\n')}
`
  writeFileSync(join(target, 'traced-files.cjs'), code)
}

/** @type {import('rolldown').InputOptions} */
const shared = {
  cwd: dist,
  platform: 'node',
  treeshake: { moduleSideEffects: false },
  external: (specifier, importer) => importer !== undefined && /^(?:node:|[@\w][\w/.-]*$)/.test(specifier),
  // A busy machine would trigger this warning, and every warning fails the build.
  checks: { bundlerTimings: false },
  onLog: (level, log, handle) => handle(level === 'warn' ? 'error' : level, log),
}

async function bundleCode() {
  const entries = [...modulesIn(manifest.exports), ...modulesIn(manifest.bin), ...standaloneModules]
  await build({
    ...shared,
    input: Object.fromEntries(entries.map((module) => [module, join(source, `${module}.js`)])),
    optimization: { inlineConst: false },
    preserveEntrySignatures: 'allow-extension',
    output: {
      dir: target,
      chunkFileNames: ({ name }) => `chunks/${name.split('-').length > 3 ? 'shared' : name}-[hash].js`,
      codeSplitting: { groups: [{ name: fileNamer(), debugName: 'parts' }], includeDependenciesRecursively: false },
      footer: ({ fileName }) => (tracedFrom.includes(fileName) ? tracingHint(fileName) : ''),
      minify: false,
      keepNames: true,
      minifyInternalExports: false,
      comments: { jsdoc: false },
    },
  })
}

/** Writes the declarations that the exports refer to, directly or not, each in the file of its module. */
async function bundleDeclarations() {
  /** No editor shows a file's opening comment, which is for contributors. */
  const load = (/** @type {string} */ id) => {
    const original = join(dist, '../src', relative(source, id).replace(/d\.ts$/, 'ts'))
    const [header = ''] = /^\/\*\*.*?\*\/\n/s.exec(readFileSync(original, 'utf8')) ?? []
    return readFileSync(id, 'utf8').replace(header, '')
  }
  await build({
    ...shared,
    input: modulesIn(manifest.exports).map((module) => join(source, `${module}.d.ts`)),
    plugins: [{ name: 'headers', load }, dts({ dtsOnly: true, tsconfig: false })],
    output: { dir: target, preserveModules: true, preserveModulesRoot: source },
  })
}

/**
 * Writes the `require` targets of an export, which only forward to its ES module. They serve Jest's CommonJS mode and
 * TypeScript's `module: node16`. Node.js itself takes the `module-sync` target.
 */
function writeCommonJsEntry(/** @type {string} */ module) {
  const specifier = `'./${basename(module)}.js'`
  const code = `try {
  module.exports = require(${specifier})
} catch (error) {
  if (error.name !== 'SyntaxError' && error.code !== 'ERR_REQUIRE_ESM') throw error
  // Jest replaces \`require\`, \`process\` and \`node:module\` with versions that cannot load an ES module.
  const realProcess = require('node:vm').runInThisContext('process')
  module.exports = realProcess.getBuiltinModule('node:module').createRequire(__filename)(${specifier})
}
`
  const types = `// @ts-ignore: \`module: node16\` assumes that Node.js cannot require an ES module.
export * from ${specifier}
`
  writeFileSync(join(target, `${module}.cjs`), code)
  writeFileSync(join(target, `${module}.d.cts`), types)
}

rmSync(target, { recursive: true, force: true })
await bundleCode()
// A project that links to this directory runs the file directly.
chmodSync(join(dist, '..', manifest.bin.quorate), 0o755)
await bundleDeclarations()
writeTracedFiles()
for (const module of new Set(modulesIn(manifest.exports))) writeCommonJsEntry(module)

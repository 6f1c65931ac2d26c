/**
 * Tests the package as a user gets it: packs it, installs it into an empty project, imports every export and runs the
 * manual's first examples with each package manager and runtime. Dependencies come from the configured registry.
 */

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, posix } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { codeBlocksOf } from '../docs/support/code-blocks.js'
import { allPages, linkTargets, read } from '../docs/support/pages.js'
import { freePorts } from '../support/directories.js'
import { notRun } from '../support/not-run.js'
import { S3Mock } from '../support/s3-mock.js'
import { thorough } from '../support/thorough.js'
import {
  createProject,
  installTool,
  npmInstall,
  pack,
  programTimeoutMs,
  run,
  toolchains,
} from './support/toolchains.js'
import { hasWine, setUpWine, stopWine } from './support/wine.js'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const manifest = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as {
  name: string
  exports: Record<string, string | Record<string, string>>
  types: string
  dependencies: Record<string, string>
  peerDependencies: Record<string, string>
}
/** The other package managers and Wine are left to the release check. */
const usualToolchains = ['npm', 'Bun', 'Deno']

/** Uses the file system in the ways that the manual's first examples do not, with a job that is written in TypeScript. */
const filesProgram = `
  import { spawnSync } from 'node:child_process'
  import { createWriteStream, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
  import { fromFiles, openLocal, toFolder, verifyBackup } from 'quorate'

  const open = () => openLocal({ location: 'data/files', workers: 1, jobs: { lines: new URL('./lines.ts', import.meta.url) } })
  const tryOpening = () => open().then((store) => store.close().then(() => 'opened'), (error) => error.code)
  if (process.argv[2] === 'second') console.log(await tryOpening())
  else {
    mkdirSync('input/below', { recursive: true })
    writeFileSync('input/below/a.txt', 'a\\nb\\na\\n')
    const store = await open()
    await store.kv.put('key', 'value')
    const output = toFolder('output', { format: 'tsv' })
    await store.mapReduce({ job: 'lines', input: fromFiles('input'), output, reducers: 1 }).result()
    console.log(readFileSync('output/part-00000', 'utf8').trim())
    await store.backup(createWriteStream('backup'))
    await verifyBackup('backup')
    // Reading its file releases LevelDB's own lock, so only the directory's lock can refuse the second process.
    const isWindows = process.platform === 'win32'
    if (!isWindows) for (const name of readdirSync('data/files', { recursive: true })) if (name.endsWith('LOCK')) readFileSync('data/files/' + name)
    const [program, ...args] = isWindows ? [process.execPath] : JSON.parse(process.argv[2])
    console.log(await tryOpening(), spawnSync(program, [...args, 'files.mjs', 'second']).stdout.toString().trim())
    await store.close()
    console.log(await tryOpening())
  }`
/** Windows refuses to delete any link to a table that LevelDB has open. */
const checkpointsProgram = `
  import { createWriteStream, readdirSync } from 'node:fs'
  import { setTimeout } from 'node:timers/promises'
  import { openLocal } from 'quorate'

  let store = await openLocal({ location: 'data/backed-up' })
  await store.kv.view('').put('key', 'value')
  await store.close()
  // Opening turns LevelDB's log into a table.
  store = await openLocal({ location: 'data/backed-up' })
  await store.backup(createWriteStream('backup'))
  const checkpoints = () => readdirSync('data/backed-up/quorate-copies').length
  for (let polls = 0; polls < 600 && checkpoints() > 0; polls++) await setTimeout(100)
  console.log(checkpoints())
  await store.close()
  store = await openLocal({ location: 'data/restored', restoreFrom: 'backup' })
  console.log((await store.kv.view('').get('key')).value)
  await store.close()`
/** Uses S3 from the engine's thread and from a job. It prints the outcome of each. */
const s3Program = `
  import { fromFiles, openLocal, openNode, toFolder, verifyArchive } from 'quorate'
  import { tcp } from 'quorate/transport/tcp'

  const report = (error) => error.code + ' ' + error.message
  const [archive, transport] = [{ to: 's3://shop/archive' }, tcp({ listen: '127.0.0.1:0' })]
  const useArchive = async (node) => {
    await node.kv.put('key', 'value', { timeoutMs: 60_000 })
    while (!node.status().archive?.lastPointAtMs) {
      if (node.status().archive?.error) throw new Error(node.status().archive.error)
      await new Promise((resolve) => setTimeout(resolve, 50))
    }
    await node.close()
    return JSON.stringify([node.status().thread, (await verifyArchive(archive.to))[0].problems])
  }
  console.log(await openNode({ location: 'data/member', transport, bootstrap: true, archive }).then(useArchive, report))
  const store = await openLocal({ location: 'data/s3-job', workers: 1 })
  const job = store.mapReduce({ job: 'word-count', input: fromFiles('s3://shop/text'), output: toFolder('s3://shop/out') })
  console.log(await job.result().then(({ stats }) => stats.outputPairs, report))
  await store.close()`
const linesJob = `
  import { defineJob } from 'quorate/mapreduce'
  enum Weight { line = 1 }
  export default defineJob<string, number>({
    name: 'lines',
    map: ({ text }, { emit }) => emit(text, Weight.line),
    reduce: (_line, counts) => [...counts].length,
  })`

/** Returns the path of a development dependency's executable, from the `bin` field of its manifest. */
function programOf(dependency: string, program: string): string {
  const directory = join(root, 'node_modules', dependency)
  const { bin } = JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8')) as {
    bin: string | Record<string, string>
  }
  return join(directory, typeof bin === 'string' ? bin : bin[program]!)
}

describe('package.json', () => {
  it('refers only to exports and types that the build produces', () => {
    const targets = Object.values(manifest.exports).flatMap((to) => (typeof to === 'string' ? to : Object.values(to)))
    const promised = [...targets, manifest.types]
    const typed = targets.filter((path) => path.endsWith('.js'))
    expect(
      [...promised, ...typed.map((path) => path.replace(/\.js$/, '.d.ts'))].filter(
        (path) => !existsSync(join(root, path)),
      ),
    ).to.deep.equal([])
  })

  it('pins classic-level, because checkpoints read the MANIFEST format of its LevelDB', () => {
    expect(manifest.dependencies['classic-level']).to.match(/^\d+\.\d+\.\d+$/)
  })
})

describe('the packed package', function () {
  // Packing and installing can take minutes while other test files compete for the processor.
  this.timeout(2 * programTimeoutMs)
  let tempDirectory: string
  let project: string
  let tarball: string

  before(async () => {
    tempDirectory = mkdtempSync(join(tmpdir(), 'quorate-pack-'))
    project = createProject(join(tempDirectory, 'project'))
    tarball = await pack(tempDirectory)
    await run([...npmInstall, tarball], project)
  })

  after(() => rmSync(tempDirectory, { recursive: true, force: true }))

  for (const [index, { name, ...toolchain }] of toolchains.entries())
    describe(thorough(`with ${name}`, !usualToolchains.includes(name)), () => {
      const { tool, install, runModule, runCommand, needsWine } = toolchain
      const toolDirectory = () => join(tempDirectory, `tool-${index}`)
      let directory: string
      let environment: NodeJS.ProcessEnv = {}
      const runFile = (file: string, code: string, ...args: string[]) => {
        writeFileSync(join(directory, file), code)
        return run([...runModule, file, ...args], directory, environment)
      }

      before(async function () {
        if (needsWine && !hasWine()) notRun(this, 'Wine is not installed')
        if (tool !== undefined) environment = await installTool(tool, toolDirectory(), needsWine)
        if (needsWine) Object.assign(environment, await setUpWine(toolDirectory()))
        directory = install === undefined ? project : createProject(join(tempDirectory, `project-${index}`))
        if (install !== undefined) await run([...install, `quorate@file:${tarball}`], directory, environment)
        expect(existsSync(join(directory, '.pnp.cjs'))).to.equal(install?.[0] === 'yarn')
      })

      after(() => {
        if (needsWine) stopWine(toolDirectory())
        for (const name of ['data', 'local', 'output']) rmSync(join(project, name), { recursive: true, force: true })
      })

      it('installs the command', async () => {
        expect(await run([...runCommand, '--help'], directory, environment)).to.contain('backup')
      })

      it('has entry points that can all be imported and are not empty', async () => {
        const specifiers = Object.keys(manifest.exports)
          .filter((path) => path !== './package.json')
          .map((path) => path.replace(/^\./, manifest.name))
        const code = `
          for (const specifier of ${JSON.stringify(specifiers)})
            if (Object.keys(await import(specifier)).length === 0) throw new Error(specifier + ' exports nothing')
          const { default: manifest } = await import('quorate/package.json', { with: { type: 'json' } })
          console.log(manifest.name)`
        expect(await runFile('imports.mjs', code)).to.equal('quorate\n')
      })

      it('says that tracing needs the optional API of OpenTelemetry', async () => {
        const code = `
          import { enableTracing } from 'quorate/opentelemetry'
          try { enableTracing() } catch (error) { console.log(error.code, error.message) }`
        expect(await runFile('tracing.mjs', code)).to.match(/^NOT_INSTALLED .*npm install @opentelemetry\/api/)
      })

      it('says that S3 needs the optional AWS SDK', async () => {
        const lines = (await runFile('s3.mjs', s3Program)).trim().split('\n')
        expect(lines).to.have.length(2)
        for (const line of lines) expect(line).to.match(/^NOT_INSTALLED .*npm install @aws-sdk\/client-s3/)
      })

      const runFirstExample = async (page: string): Promise<string> => {
        const { code } = codeBlocksOf(read(page)).find(({ language, file }) => language === 'js' && file === undefined)!
        // The example's ports may be in use, so replace them with free ones.
        const ports = await freePorts(3)
        const text = code.replace(/\b700([1-3])\b/g, (_, number) => String(ports[number - 1]))
        // A node that falls back to the calling thread would print the same, except for its warning.
        const warn = `(await import('node:diagnostics_channel')).subscribe('quorate', ({ text }) => /thread/.test(text) && console.log(text));`
        return runFile('example.mjs', `${warn}\n${text}`)
      }

      it('runs the example of the README', async () => {
        expect(await runFirstExample('README.md')).to.equal('paid\n')
      })

      it('runs a cluster of three nodes', async () => {
        expect(await runFirstExample('docs/operations/clusters.md')).to.equal('hello\n')
      })

      it('runs the first job of the manual', async () => {
        const [job, program] = codeBlocksOf(read('docs/jobs/mapreduce.md'))
        writeFileSync(join(directory, job!.file!), job!.code)
        // Each runtime prints arrays in its own way.
        expect((await runFile(program!.file!, program!.code)).match(/\w+/g)?.join(' ')).to.equal('be 2 not 1 or 1 to 2')
      })

      it('runs a job on files, takes a backup, and keeps a second owner out of the directory', async () => {
        writeFileSync(join(directory, 'lines.ts'), linesJob)
        // On Windows, a rename cannot replace an empty directory.
        if (needsWine) mkdirSync(join(directory, 'output'))
        expect(await runFile('files.mjs', filesProgram, JSON.stringify(runModule))).to.equal(
          'a\t2\nb\t1\nFOLDER_IN_USE FOLDER_IN_USE\nopened\n',
        )
      })

      if (needsWine)
        it('removes the checkpoint of a backup while the store is open, and restores the backup', async () => {
          expect(await runFile('checkpoints.mjs', checkpointsProgram)).to.equal('0\nvalue\n')
        })
    })

  it("runs quorate's build of LevelDB, whose licences it contains, and can compile it again without a static C++ library", async () => {
    const native = join(project, 'node_modules/quorate/dist/native')
    expect(readFileSync(join(native, 'LICENSES.txt'), 'utf8')).to.include('The LevelDB Authors')
    const program = `await (await (await import('quorate')).openLocal({ location: 'own-build' })).close()`
    const open = () => run([process.execPath, '--input-type=module', '-e', program], project, { QUORATE_LEVELDB: '' })
    await open()
    rmSync(native, { recursive: true })
    expect(await open().catch(String)).to.include('quorate compile')
    // Optimization would be most of the cost, and the project's own build has compiled the same code with it.
    const CXX = join(tempDirectory, 'unoptimized')
    const lackStaticLibrary = 'case "$*" in *-static-libstdc++*) exit 1 ;; esac'
    writeFileSync(CXX, `#!/bin/sh\n${lackStaticLibrary}\nexec ${process.env.CXX || 'c++'} "$@" -O0\n`, { mode: 0o755 })
    await run(['npx', 'quorate', 'compile'], project, { CXX })
    await open()
  })

  for (const sdk of ['oldest', 'current'] as const)
    it(`uses S3 with the ${sdk} AWS SDK beside it`, async () => {
      const directory = createProject(join(tempDirectory, `sdk-${sdk}`))
      const oldest = `@aws-sdk/client-s3@${manifest.peerDependencies['@aws-sdk/client-s3']!.slice(1)}`
      await run([...npmInstall, tarball, ...(sdk === 'oldest' ? [oldest] : [])], directory)
      // The current one comes from our lockfile, because its packages do not resolve while a release is being published.
      if (sdk === 'current') symlinkSync(join(root, 'node_modules/@aws-sdk'), join(directory, 'node_modules/@aws-sdk'))
      writeFileSync(join(directory, 's3.mjs'), s3Program)
      await using s3 = await S3Mock.start({ text: 'to be or not to be' })
      expect(await run([process.execPath, 's3.mjs'], directory, s3.environment)).to.equal('[true,[]]\n4\n')
    })

  it('is smaller than 2.0 MB with one binary, and has fewer than 1,100 files and directories', () => {
    const binaries = readdirSync(join(root, 'dist/native')).filter((name) => name.endsWith('.node'))
    expect(statSync(tarball).size).to.be.below(2.0e6 + (binaries.length - 1) * 300_000)
    expect(readdirSync(join(project, 'node_modules/quorate'), { recursive: true }).length).to.be.below(1100)
  })

  it('lacks no page but those of docs/internals, and its first pages say where they are', () => {
    const installed = (path: string) => join(project, 'node_modules/quorate', path)
    const isInternal = (path: string) => path.startsWith('docs/internals/')
    expect(allPages.filter((page) => !existsSync(installed(page)))).to.deep.equal(allPages.filter(isInternal))
    for (const page of ['README.md', 'docs/README.md'])
      expect(readFileSync(installed(page), 'utf8'), page).to.match(/`docs\/internals`[^.]* only in\sthe\srepository/)
  })

  it('contains every other file that a page links to, and every page that its code names', () => {
    const installed = join(project, 'node_modules/quorate')
    const targetsOf = (file: string, text: string): string[] =>
      file.endsWith('.md')
        ? linkTargets(text)
            .filter((target) => !/^(?:https?:|#)/.test(target))
            .map((target) => posix.join(dirname(file), target.split('#')[0]!))
            .filter((path) => !path.startsWith('docs/internals/'))
        : (text.match(/\bdocs\/[\w/-]+\.md/g) ?? [])
    const named = readdirSync(installed, { recursive: true, encoding: 'utf8' })
      .filter((file) => !file.startsWith('node_modules') && statSync(join(installed, file)).isFile())
      .flatMap((file) => targetsOf(file, readFileSync(join(installed, file), 'utf8')).map((path) => ({ file, path })))
    expect(named.filter(({ file }) => file.startsWith('dist/bundle/'))).not.to.deep.equal([])
    expect(named.filter(({ path }) => !existsSync(join(installed, path)))).to.deep.equal([])
    for (const program of ['shop/server.js', 'websocket/transport.js'])
      expect(existsSync(join(installed, 'dist/examples', program)), program).to.equal(true)
  })

  it('passes publint and attw', async () => {
    await run([process.execPath, programOf('publint', 'publint'), 'run', tarball, '--strict'], root)
    await run([process.execPath, programOf('@arethetypeswrong/cli', 'attw'), tarball, '--profile=node16'], root)
  })
})

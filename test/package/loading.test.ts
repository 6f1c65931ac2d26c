/** Tests the bundle in real processes: what each kind of program loads, and what bundling must not change. */
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { expect } from 'chai'
import { root } from '../docs/support/pages.js'
import { createReaderProject } from '../docs/support/reader-project.js'
import { notRun } from '../support/not-run.js'
import { run } from './support/toolchains.js'

const { bin, exports } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
const entryPoints = Object.keys(exports)
  .filter((path) => path !== './package.json')
  .map((path) => ({ name: `quorate${path.slice(1)}`, file: join(root, exports[path].default) }))

/** The modules that make up each large part. The public functions, message formats and addon loader are in none. */
const parts = {
  client: /^shard\/client\//,
  storage: /^engine\/(storage\/(leveldb|log)\/(?!binding)|storage\/state\/state-store|machine\/kv-machine)/,
  consensus: /^(engine\/(engine|host|replica)\.|raft\/leader\/)/,
  jobs: /^mapreduce\/(coordinator|formats|plan|record|shuffle|task\/process|worker\/worker)/,
  salvage: /^backup\/salvage\//,
  command: /^command\//,
}

const imports = `
  import * as quorate from 'quorate'
  import { tcp } from 'quorate/transport/tcp'`
const openMember = `quorate.openNode({ location: 'data', transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true })`
const useStore = `
  await store.kv.put('key', 'value', { timeoutMs: 60_000 })
  await store.lock('name').run(() => store.kv.get('key'))`
const startJob = `store.mapReduce({ job: 'word-count', input: quorate.fromItems(['a']), output: quorate.toArray(), reducers: 1 })`

describe('the bundle', function () {
  this.timeout(120_000)
  let project: string
  beforeEach(() => {
    project = createReaderProject()
  })
  afterEach(() => rmSync(project, { recursive: true, force: true }))

  async function outputOf(program: string): Promise<string> {
    writeFileSync(join(project, 'main.js'), program)
    return (await run([process.execPath, 'main.js'], project)).trim()
  }

  /** Runs a program, and returns what its main thread has loaded of the package. */
  async function loadedBy(program: string) {
    const output = await outputOf(`${program}
      const session = new (await import('node:inspector')).Session()
      const urls = []
      session.connect()
      session.on('Debugger.scriptParsed', ({ params }) => urls.push(params.url)).post('Debugger.enable')
      const { cache } = (await import('node:module')).createRequire(process.execPath)
      process.stdout.write(JSON.stringify([urls, Object.keys(cache).filter((path) => path.endsWith('.node'))]))`)
    const [urls, addons]: [string[], string[]] = JSON.parse(output.split('\n').at(-1)!)
    expect(urls.filter((url) => url.includes('/dist/src/'))).to.deep.equal([])
    const files = urls.filter((url) => url.includes('/dist/bundle/')).map((url) => fileURLToPath(url))
    const modules = files.flatMap(modulesIn)
    const found = Object.entries(parts).filter(([, pattern]) => modules.some((module) => pattern.test(module)))
    const hasLevel =
      urls.some((url) => url.includes('classic-level')) || addons.some((path) => path.includes('/dist/native/'))
    return { parts: found.map(([name]) => name), files: files.length, modules, hasLevel }
  }

  /** The bundler puts a comment with its path above each module. */
  const modulesIn = (file: string): string[] => readFileSync(file, 'utf8').match(/(?<=^\/\/ src\/).*\.js$/gm) ?? []

  it('loads only the public functions when it is imported', async () => {
    const loaded = await loadedBy(`import 'quorate'`)
    expect(loaded).to.deep.include({ parts: [], hasLevel: false })
    expect(loaded.modules).to.have.length.within(50, 110)
    expect(loaded.files).to.be.at.most(10)
  })

  it('loads no engine, jobs or commands for any entry point', async () => {
    const loaded = await loadedBy(entryPoints.map(({ name }) => `import '${name}'`).join('\n'))
    expect(loaded).to.deep.include({ parts: ['client'], hasLevel: false })
  })

  it('loads neither Raft nor jobs for a local store', async () => {
    const loaded = await loadedBy(`${imports}
      const store = await quorate.openLocal({ location: 'data' })
      ${useStore}
      await store.close()`)
    expect(loaded).to.deep.include({ parts: ['client', 'storage'], hasLevel: true })
    expect(loaded.files).to.be.at.most(25)
  })

  it("loads no engine into the application's thread for a member or a client", async () => {
    const loaded = await loadedBy(`${imports}
      const transport = tcp({ listen: '127.0.0.1:0' })
      const member = await quorate.openNode({ location: 'data', transport, bootstrap: true })
      await member.ready({ timeoutMs: 60_000 })
      const client = await quorate.openNode({ role: 'client', transport: tcp(), seeds: [transport.address] })
      for (const store of [client, member]) {
        ${useStore}
        await store.close()
      }`)
    expect(loaded.parts).to.deep.equal(['client'])
    expect(loaded.files).to.be.at.most(28)
  })

  it('loads no command for open, which shares its settings with them', async () => {
    const loaded = await loadedBy(`${imports}
      await (await quorate.open({ location: 'data' })).close()`)
    expect(loaded.parts).to.deep.equal(['client', 'storage'])
  })

  it('loads the engine for a member without a thread, and jobs for its first job', async () => {
    const loaded = await loadedBy(`${imports}
      const store = await ${openMember.replace('bootstrap', 'thread: false, bootstrap')}
      await ${startJob}.result()
      await store.close()`)
    expect(loaded.parts).to.deep.equal(['client', 'storage', 'consensus', 'jobs'])
  })

  const runCommand = (words: string) => `process.argv.push(...${words})
    await import('${pathToFileURL(join(root, bin.quorate))}')`
  /** Leaves out the modules that every command line needs. */
  const commandsIn = (modules: string[]) =>
    modules
      .flatMap((module) => /^command\/(.*)\.js$/.exec(module)?.[1] ?? [])
      .filter((name) => !/^(main|compile-cache|program|commands?|options|flag-hints|interruption)$/.test(name))

  for (const flag of ['--version', '--help'])
    it(`loads no command and no store for quorate ${flag}`, async () => {
      const loaded = await loadedBy(runCommand(`['${flag}']`))
      expect(loaded.parts).to.deep.equal(['command'])
      expect(commandsIn(loaded.modules)).to.deep.equal([])
      expect(loaded.modules).to.have.length.at.most(45)
      expect(loaded.files).to.be.at.most(10)
    })

  it('loads only the commands for keys and a client for quorate put', async () => {
    const loaded = await loadedBy(`${imports}
      const transport = tcp({ listen: '127.0.0.1:0' })
      const member = await quorate.openNode({ location: 'data', transport, bootstrap: true })
      await member.ready({ timeoutMs: 60_000 })
      ${runCommand(`['put', 'key', 'value', '--seeds', transport.address, '--timeout-ms', '60000']`)}
      await member.close()`)
    expect(loaded.parts).to.deep.equal(['client', 'command'])
    expect(commandsIn(loaded.modules)).to.have.members(['client', 'data', 'key-notation', 'terminal'])
    expect(loaded.files).to.be.at.most(38)
  })

  it('lists and cancels a job whose code is still loading', async () => {
    const output = await outputOf(`${imports}
      const store = await ${openMember}
      const job = ${startJob}
      console.log(store.status().jobs.length)
      await store.close()
      await job.result().catch(({ code }) => console.log(code))`)
    expect(output).to.equal('1\nJOB_CANCELLED')
  })

  it("reports a stream's error that occurs while the code is loading", async () => {
    const output = await outputOf(`${imports}
      import { PassThrough } from 'node:stream'
      const broken = () => new PassThrough().destroy(new Error('broken stream'))
      const report = ({ message }) => console.log(message.includes('broken stream'))
      await quorate.verifyBackup(broken()).catch(report)
      await (await quorate.openLocal({ location: 'data' })).close()
      await quorate.salvageLocal('data', broken()).catch(report)`)
    expect(output).to.equal('true\ntrue')
  })

  it('resolves a relative path before the code is loaded', async () => {
    const output = await outputOf(`${imports}
      const elsewhere = (call) => {
        process.chdir('node_modules')
        return call.finally(() => process.chdir('..'))
      }
      await (await ${openMember}).close()
      await (await elsewhere(quorate.openLocal({ location: 'local' }))).close()
      console.log((await elsewhere(quorate.checkLocal('local'))).isComplete)
      console.log((await elsewhere(quorate.inspectFolder({ location: 'data' }))).missing)`)
    expect(output).to.equal('true\n[]')
    expect(readdirSync(project)).to.include('local')
  })

  it('keeps serving and backing up after a deployment has removed its files, and explains why a job fails', async () => {
    const installed = join(project, 'node_modules/quorate')
    rmSync(installed)
    for (const path of ['package.json', 'dist/bundle', 'dist/native'])
      cpSync(join(root, path), join(installed, path), { recursive: true })
    const output = await outputOf(`${imports}
      import { createWriteStream, rmSync } from 'node:fs'
      const stores = [await ${openMember}, await quorate.openLocal({ location: 'local' })]
      await stores[0].kv.put('key', 'value', { timeoutMs: 60_000 })
      rmSync('node_modules/quorate', { recursive: true })
      for (const store of stores) {
        ${useStore}
        await (store.cluster ?? store).backup(createWriteStream('backup'))
        await ${startJob}.result().catch(({ code, cause }) => console.log(code, cause.code))
        await store.close()
      }`)
    expect(output.split('\n')).to.deep.equal(Array(2).fill('NOT_INSTALLED ERR_MODULE_NOT_FOUND'))
  })

  it("keeps LevelDB's code in memory for its compaction thread after the engine's thread has ended", async function () {
    if (!existsSync('/proc/self/maps')) notRun(this, 'it needs /proc')
    const output = await outputOf(`${imports}
      import { readFileSync } from 'node:fs'
      await (await ${openMember}).close()
      console.log(readFileSync('/proc/self/maps', 'utf8').includes('/dist/native/'))`)
    expect(output).to.equal('true')
  })

  it('contains each module once, so that all entry points share their classes', () => {
    const bundle = join(root, 'dist/bundle')
    const files = readdirSync(bundle, { recursive: true, encoding: 'utf8' }).filter((file) => file.endsWith('.js'))
    const modules = files.flatMap((file) => [...new Set(modulesIn(join(bundle, file)))])
    expect(modules).to.include('base/errors.js')
    expect(modules.filter((module, index) => modules.indexOf(module) !== index)).to.deep.equal([])
  })

  it('has the exports of the unbundled build, with the same names of functions and classes', async () => {
    const namesIn = (build: string) =>
      outputOf(`import { pathToFileURL } from 'node:url'
        for (const file of ${JSON.stringify(entryPoints.map(({ file }) => file.replace(join('dist', 'bundle'), build)))})
          console.log(Object.entries(await import(pathToFileURL(file))).map(([key, { name }]) => key + ':' + name).join())`)
    expect(await namesIn('dist/bundle'))
      .to.equal(await namesIn('dist/src'))
      .and.to.contain('Node:Node')
  })

  it('names classes and methods in stack traces, and points to a readable line', async () => {
    const stack = await outputOf(`${imports}
      const store = await quorate.openLocal({ location: 'data' })
      await store.close()
      try { store.job('x') } catch ({ stack }) { console.log(stack) }`)
    // The second frame is the wrapper of a public method.
    const [, url, line] =
      /^ClosedError: .*\n +at JobRunner\.job \((.*):(\d+):\d+\)\n +at JobRunner\.job .*\n +at LocalStore\.job /.exec(
        stack,
      )!
    expect(readFileSync(new URL(url!), 'utf8').split('\n')[Number(line) - 1]).to.match(/^\s*if \(this.#jobs.isClosed/)
  })
})

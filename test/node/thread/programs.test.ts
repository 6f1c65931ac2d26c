/** Runs whole programs that open a member on a thread of its own, in the ways in which applications are started. */
import { execFile, execFileSync } from 'node:child_process'
import { cpSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { LockLostError, openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { sized } from '../../support/thorough.js'

const source = new URL('../../../bundle/', import.meta.url)

const imports = (base = source) => `
  import { openNode } from '${base}index.js'
  import { tcp } from '${base}transport/tcp.js'
  const open = (options) => openNode({ location: 'data', bootstrap: true, transport: tcp({ listen: '127.0.0.1:0' }), ...options })
  const use = async (options) => {
    const node = await open(options)
    await node.kv.put('key', 'value')
    await node.close()
    return node.status().thread
  }
`

async function run(cwd: string, args: readonly string[], env = {}): Promise<string> {
  const { stdout, stderr } = await promisify(execFile)(process.execPath, args, { cwd, env: { ...process.env, ...env } })
  expect(stderr).to.equal('')
  return stdout.trim()
}

const runText = (cwd: string, text: string, flags: readonly string[] = [], env = {}) =>
  run(cwd, [...flags, '--input-type=module', '-e', text], env)

describe('a program with a member on its own thread', () => {
  it('ends after close, and resolves its directory when it calls openNode', () =>
    withTempDirectory(async (directory) => {
      const program = `${imports()} const used = use(); process.chdir('..'); console.log(await used)`
      expect(await runText(directory, program, ['--max-old-space-size=512'])).to.equal('true')
      expect(readdirSync(directory)).to.deep.equal(['data'])
    }))

  it('runs its preloaded modules only once', () =>
    withTempDirectory(async (directory) => {
      for (const name of ['flag', 'in variable'])
        writeFileSync(join(directory, `${name}.cjs`), `require('node:fs').appendFileSync('loaded', '${name};')`)
      const env = { NODE_OPTIONS: '--require "./in variable.cjs" --no-deprecation' }
      const program = `${imports()} console.log(await use())`
      expect(await runText(directory, program, ['--import', './flag.cjs'], env)).to.equal('true')
      expect(readFileSync(join(directory, 'loaded'), 'utf8')).to.equal('in variable;flag;')
    }))

  it('works inside a worker thread of a worker of node:cluster', () =>
    withTempDirectory(async (directory) => {
      writeFileSync(join(directory, 'thread.mjs'), `${imports()} console.log(await use())`)
      const main = `
        import cluster from 'node:cluster'
        import { Worker } from 'node:worker_threads'
        if (cluster.isPrimary) cluster.fork()
        else new Worker('./thread.mjs').on('exit', () => process.disconnect())`
      writeFileSync(join(directory, 'main.mjs'), main)
      expect(await run(directory, ['main.mjs'])).to.equal('true')
    }))

  it('can exit in the middle of writes and scans, and keeps what was acknowledged', () =>
    withTempDirectory(async (directory) => {
      const program = `${imports()}
        const { kv } = await open()
        for (let caller = 0; caller < 8; caller++) void (async () => {
          for (;;) await (caller % 2 ? kv.count() : kv.put('key ' + Math.random(), Buffer.alloc(100_000)))
        })()
        for (let count = 0; count < 30; count++) await kv.increment('counter')
        process.exit(0)`
      await runText(directory, program)
      const transport = tcp({ listen: '127.0.0.1:0' })
      const node = await openNode({ location: join(directory, 'data'), transport, thread: false })
      expect(String((await node.kv.get('counter').finally(() => node.close()))?.value)).to.equal('30')
    }))

  it('halts the engine before the process exits, so that no native call is interrupted', () =>
    withTempDirectory(async (directory) => {
      const module = `
        import { tcp } from '${source}transport/tcp.js'
        export default ({ ticks }) => {
          const tick = () => setImmediate(tick, Atomics.add(ticks, 0, 1), Atomics.notify(ticks, 0))
          tick()
          return tcp({ listen: '127.0.0.1:0' })
        }`
      writeFileSync(join(directory, 'ticking.mjs'), module)
      const program = `${imports()}
        import { transportFromModule } from '${source}index.js'
        const ticks = new Int32Array(new SharedArrayBuffer(4))
        await open({ transport: transportFromModule('${pathToFileURL(join(directory, 'ticking.mjs'))}', { ticks }) })
        process.on('exit', () => console.log(Atomics.wait(ticks, 0, ticks[0], 100)))
        process.exit(0)`
      expect(await runText(directory, program)).to.equal('timed-out')
    }))

  it('does not fall back to the calling thread if the engine has loaded and died while the application was busy', () =>
    withTempDirectory(async (directory) => {
      // The program blocks until the thread exits. Linux also shows when the thread is gone, which leaves no race.
      const module = `
        import { readlinkSync } from 'node:fs'
        import { tcp } from '${source}transport/tcp.js'
        export default ({ threadId }) => {
          const id = process.platform === 'linux' ? Number(readlinkSync('/proc/thread-self').split('/').pop()) : -1
          process.on('exit', () => Atomics.store(threadId, 0, id))
          return Object.assign(tcp({ listen: '127.0.0.1:0' }), { open: () => process.exit(1) })
        }`
      writeFileSync(join(directory, 'dying.mjs'), module)
      const program = `${imports()}
        import { existsSync } from 'node:fs'
        import { transportFromModule } from '${source}index.js'
        const threadId = new Int32Array(new SharedArrayBuffer(4))
        const opening = open({ transport: transportFromModule('${pathToFileURL(join(directory, 'dying.mjs'))}', { threadId }) })
        await new Promise((resolve) => process.once('worker', resolve))
        while (threadId[0] === 0 || existsSync('/proc/self/task/' + threadId[0])) Atomics.wait(threadId, 0, threadId[0], 10)
        console.log(await opening.catch((error) => error.code))`
      expect(await runText(directory, program)).to.equal('THREAD_FAILED')
    }))

  it('runs in the calling thread, and warns why, if the file of a thread is missing as in a bundle', () =>
    withTempDirectory(async (directory) => {
      cpSync(source, join(directory, 'copy'), { recursive: true, filter: (path) => !/\.(?:map|c?ts|cjs)$/.test(path) })
      symlinkSync(fileURLToPath(new URL('../../node_modules', source)), join(directory, 'node_modules'))
      writeFileSync(join(directory, 'package.json'), '{ "type": "module" }')
      // The copy has no binary of its own.
      const program = `process.env.QUORATE_LEVELDB = 'stock'
        ${imports(pathToFileURL(join(directory, 'copy/')))}
        process.on('warning', ({ code, message }) => console.log(code, message))
        console.log(await use({ logger: { info() {}, warn: console.log, error: console.log } }))`
      for (const file of ['engine/storage/log/log-thread-main.js', 'node/thread/engine-main.js']) {
        for (const path of [join('copy', file), 'data']) rmSync(join(directory, path), { recursive: true, force: true })
        const [warning, logged, thread] = (await runText(directory, program, ['--no-warnings'])).split('\n')
        expect(thread).to.equal('false')
        expect(warning).to.match(/^QUORATE_THREAD /)
        for (const text of [warning, logged])
          expect(text).to.include("runs in the application's thread").and.include(file)
      }
    }))
})

describe('an application that hangs', () => {
  it('loses its locks and leases, while its nodes keep serving', async () => {
    const cluster = await TestCluster.open(sized(2, 3), { node: { thread: true, locks: { session: { ttlMs: 2000 } } } })
    try {
      const nodes = [...cluster.nodes.values()]
      const { kv } = nodes[0]!
      const lock = await nodes[0]!.lock('lock').acquire()
      const lease = kv.lease({ ttlMs: 2000 })
      await kv.put('presence', 'here', { lease })
      const other = `${imports()}
        const client = await openNode({ role: 'client', transport: tcp(), seeds: ${JSON.stringify(cluster.addresses)} })
        const { token } = await client.lock('lock').acquire({ timeoutMs: 60_000 })
        while (await client.kv.get('presence'));
        const { nodes } = await client.clusterStatus({ timeoutMs: 30_000 })
        console.log(JSON.stringify({ token: Number(token), states: nodes.map(({ status }) => status?.state) }))
        await client.close()`
      // All nodes belong to this process, whose event loop is blocked until the other process has ended.
      const output = execFileSync(process.execPath, ['--input-type=module', '-e', other], { timeout: 90_000 })
      const { token, states } = JSON.parse(String(output))
      expect(token).to.be.above(Number(lock.token))
      expect(states).to.deep.equal(nodes.map(() => 'member'))
      await until(() => lock.signal.aborted && lease.signal.aborted, 'the holder has learned of its losses')
      expect(lock.signal.reason).to.be.instanceOf(LockLostError)
    } finally {
      await cluster.close()
    }
  })
})

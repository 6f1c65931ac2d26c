/** Starts an application in the usual ways to start Node.js. CI repeats this file on each supported series. */
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { spawnChild } from '../support/child.js'
import { programTimeoutMs } from './support/toolchains.js'

const source = new URL('../../src/', import.meta.url)
const bundle = new URL('../../bundle/', import.meta.url)
const result = 'RESULT {"thread":true,"pairs":[["a",2]]}'

const files = {
  'app.mjs': `import '${new URL('./support/application.js', import.meta.url)}'`,
  'a tracer.cjs': `
    const place = require('node:worker_threads').isMainThread ? require('node:path').basename(process.argv[1]) : 'thread'
    require('node:fs').appendFileSync('preloaded', place + ' ')`,
  'empty.cjs': '',
  'app.env': `NODE_OPTIONS='--require "./a tracer.cjs" --use-openssl-ca'`,
}

describe('an application', function () {
  this.timeout(2 * programTimeoutMs)
  const binary = process.execPath
  let root: string
  let cwd: string

  const run = (args: string[], NODE_OPTIONS?: string) =>
    promisify(execFile)(binary, args, { cwd, env: { ...process.env, NODE_OPTIONS }, timeout: programTimeoutMs })
  const preloaded = () => new Set(readFileSync(join(cwd, 'preloaded'), 'utf8').trim().split(' '))

  before(() => {
    root = mkdtempSync(join(tmpdir(), 'quorate-node-options-'))
  })

  beforeEach(() => {
    cwd = mkdtempSync(join(root, 'application-'))
    for (const [name, text] of Object.entries(files)) writeFileSync(join(cwd, name), text)
  })

  after(() => rmSync(root, { recursive: true, force: true }))

  it('runs under --watch', async () => {
    const watcher = spawnChild(binary, ['--watch', 'app.mjs'], { cwd, timeout: programTimeoutMs })
    let output = ''
    for (const stream of [watcher.stdout, watcher.stderr])
      stream.on('data', (chunk) => {
        output += chunk
        if (/(?:Completed|Failed) running/.test(output)) watcher.kill('SIGKILL')
      })
    await once(watcher, 'close')
    expect(output).to.include(result).and.include('Completed running')
  })

  it('runs under --inspect, with a single debugger', async () => {
    const { stdout, stderr } = await run(['--inspect=127.0.0.1:0', 'app.mjs'])
    expect(stdout).to.include(result)
    expect(stderr.match(/Debugger listening/g)).to.have.length(1)
  })

  it('runs under --test with a preload', async () => {
    expect((await run(['--test', '--import', './empty.cjs', 'app.mjs'])).stdout).to.include(result)
  })

  for (const flags of [
    ['--import', './a tracer.cjs', '--title', 'a, b', '--max-old-space-size=512'],
    ['--env-file', 'app.env'],
  ])
    it(`runs under ${flags[0]} with options of the whole process, and preloads in tasks but not in threads`, async () => {
      expect(await run([...flags, 'app.mjs'])).to.deep.equal({ stdout: `${result}\n`, stderr: '' })
      expect([...preloaded()]).to.deep.equal(['app.mjs', 'process-main.js'])
    })

  it('passes its other options to a thread that leaves out the preloads', async () => {
    const imports = { '#module': { 'a "b"': { c: './empty.cjs' } } }
    writeFileSync(join(cwd, 'package.json'), JSON.stringify({ imports }))
    writeFileSync(join(cwd, 'thread.cjs'), `require('#module'); console.log(require('tls').DEFAULT_MIN_VERSION)`)
    const program = `
        import { startThread } from '${source}base/threads.js'
        startThread(new URL('./thread.cjs', import.meta.url), {})`
    writeFileSync(join(cwd, 'app.mjs'), program)
    const flags = ['-r', './a tracer.cjs', '--title', 'a', '-C', 'c', '--tls-min-v1.3']
    const { stdout } = await run([...flags, 'app.mjs'], '--use-openssl-ca --conditions "a \\"b\\""')
    expect(stdout).to.equal('TLSv1.3\n')
    expect([...preloaded()]).to.deep.equal(['app.mjs'])
  })

  it('can be a client under --permission, but no member or local store', async () => {
    const flags = ['--permission', '--allow-net', '--allow-fs-read=*']
    const transport = tcp({ listen: '127.0.0.1:0' })
    const member = await openNode({ location: join(cwd, 'member'), transport, bootstrap: true, thread: false })
    const runProgram = async (text: string, ...more: string[]) => {
      const imports = `
          import { openLocal, openNode, QuorateError } from '${bundle}index.js'
          import { tcp } from '${bundle}transport/tcp.js'`
      return (await run([...flags, ...more, '--input-type=module', '-e', imports + text])).stdout
    }
    const client = `
        const client = await openNode({ role: 'client', transport: tcp(), seeds: ['${transport.address}'] })
        console.log((await client.kv.put('key', 'value', { timeoutMs: 60_000 })).version)
        await client.close()`
    expect(await runProgram(client).finally(() => member.close())).to.equal('1\n')
    const stores = `
        const report = (error) => console.log(error instanceof QuorateError, error.code, error.message)
        await openNode({ location: 'data', transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true }).catch(report)
        await openLocal({ location: 'data' }).catch(report)
        process.exit()`
    const refusals = await runProgram(stores, '--allow-fs-write=*', '--allow-worker', '--allow-addons')
    expect(refusals).to.match(/^(true OPEN_FAILED .* without --permission, .*\n){2}$/)
    expect(readdirSync(cwd)).not.to.include('data')
  })
})

import { randomBytes } from 'node:crypto'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { expect } from 'chai'
import { freeAddresses } from '../../../scripts/workspace.js'
import { InvalidArgumentError, type LocalStore, Node, open, openLocal } from '../../../src/index.js'
import { roleOf } from '../../../src/node/environment/roles.js'
import { checkVariables } from '../../../src/node/environment/variable-checks.js'
import { statusFetchHandler } from '../../../src/status/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { shell, start } from '../../command/support.js'
import { killChild } from '../../support/child.js'
import { failureOf, until } from '../../support/conditions.js'
import { withWarnings } from '../../support/warnings.js'

/** `_ID=a` stands for `QUORATE_ID=a`. */
const envOf = (line: string) =>
  Object.fromEntries(
    [...line.matchAll(/(\w+)=(\S*)/g)].map(([, name, value]) => [name!.replace(/^_/, 'QUORATE_'), value]),
  )

describe('open', () => {
  let directory: string
  let location: string
  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    location = join(directory, 'data')
  })
  afterEach(() => rmSync(directory, { recursive: true, force: true }))

  for (const [line, role] of Object.entries({
    '_ZONE= _DATA=x _ARCHIVE=y': 'local',
    '_PORT=tcp://10.0.0.1:80 _SERVICE_HOST=x _PORT_80_TCP_ADDR=x _HTTP_PORT=tcp://x _DATA_SERVICE_PORT=1': 'local',
    '_LOCK_NAME=x _LEVELDB=stock _VERSION=1 QUOTE_ID=1': 'local',
    'NODE_ENV=production _ROLE=local': 'local',
    'NODE_ENV=production _SEEDS=1 _SECRET=x': 'client',
    '_ROLE=client _ID=a _BOOTSTRAP=a _DATA=x': 'client',
    '_SEEDS=1 _LISTEN=2': 'member',
  }))
    it(`chooses "${role}" for ${line}`, () => {
      checkVariables(envOf(line))
      expect(roleOf(envOf(line))).to.equal(role)
    })

  for (const role of ['local', 'member'])
    it(`restores a ${role} store with the key of the program's archive`, async () => {
      const archive = { to: join(directory, 'archive'), encryptionKey: randomBytes(32).toString('hex') }
      const lost = await open({ location: join(directory, 'lost'), archive, env: {} })
      await lost.kv.view('').put('order', 7)
      await lost.close()
      const cluster = role === 'member' ? `_BOOTSTRAP=a=${await freeAddresses(1)}` : ''
      await using store = await open({ location, archive, env: envOf(`_RESTORE=${archive.to} ${cluster}`) })
      await store.ready()
      expect(await store.kv.view('').get('order')).to.include({ value: 7 })
    })

  for (const [line, message] of Object.entries({
    'NODE_ENV=production': /QUORATE_ROLE=local/,
    '_ROLE=local _BOOTSTRAP=a': /QUORATE_BOOTSTRAP applies only to a cluster/,
    '_ROLE=server': /local, member or client/,
    '_ROLE=client': /QUORATE_SEEDS/,
    '_SECRET=x': /QUORATE_SECRET applies only to a cluster/,
    '_ID=a': /QUORATE_LISTEN .* QUORATE_BOOTSTRAP/,
    '_BOOTSTRAP=a,b,c': /QUORATE_ID with this node's id$/,
    '_SEEDS=1 _ZONE=x': /QUORATE_ZONE applies only to a member/,
    '_SEED=1': /mean QUORATE_SEEDS/,
    '_RESTORE=x _RESTORE_TIME=y': /QUORATE_RESTORE_TIME: remove it, .*QUORATE_RESTORE_AT/,
    'QUOARTE_SEEDS=1': /mean QUORATE_SEEDS/,
    '_BOOTSTRAP=true': /list of the initial/,
    '_SEEDS=a=127.0.0.1:1': /without ids/,
    '_NODE_ID=a': /mean QUORATE_ID/,
    '_DATA_DIR=a': /mean QUORATE_DATA/,
    '_BOOTSTRAP=a _CLUSTER_ID=x': /`clusterId` to be 16.* \[environment: QUORATE_CLUSTER_ID\]/,
    '_BOOTSTRAP=a=x _TRANSPORT=./none.js': /QUORATE_TRANSPORT to be the path/,
  }))
    it(`refuses ${line} before it creates a directory`, async () => {
      const error = (await failureOf(open({ location, env: envOf(line) }))) as Error
      expect(error).to.be.instanceOf(InvalidArgumentError)
      expect(error.message).to.match(message)
      expect(error.stack).to.include(error.message)
      expect(existsSync(location)).to.equal(false)
    })

  it('runs the same options as a local store, a member and a client', async () => {
    const [address, http] = await freeAddresses(2)
    const options = { location, thread: true, tuning: { maxAppendBytes: 65_536 }, limits: { maxKeyBytes: 200 } }
    const openWith = (line: string) => open({ ...options, env: envOf(`${line} _MAX_VALUE_BYTES=1000`) })
    const secret = `_SECRET=${'s'.repeat(32)}`
    await using local = await openWith('')
    await using member = await openWith(`_BOOTSTRAP=a=${address} _DATA=${directory}/a _HTTP=${http} ${secret}`)
    await using client = await openWith(`_SEEDS=${address} ${secret}`)
    const counts = []
    for (const store of [local, member, client]) {
      await store.ready()
      counts.push((await store.lock('a').run(() => store.kv.increment('count', 1))).value)
      expect(await failureOf(store.kv.put('k'.repeat(201), ''))).to.include({ code: 'KEY_TOO_LARGE' })
      expect(await failureOf(store.kv.put('k', 'v'.repeat(1001)))).to.include({ code: 'VALUE_TOO_LARGE' })
    }
    expect(counts).to.deep.equal([1n, 1n, 2n])
    expect(await failureOf(openWith(`_SEEDS=${address}`))).to.include({ code: 'UNAUTHENTICATED' })
    expect((await fetch(`http://${http}/live`)).status).to.equal(200)
    await member.close()
    expect(await failureOf(fetch(`http://${http}/live`))).to.be.instanceOf(TypeError)
  })

  it('takes a transport as an object or as a function', async () => {
    const network = new MemoryNetwork()
    const env = envOf('_BOOTSTRAP=a=bus/1')
    await using member = await open({ location, env, transport: ({ listen }) => network.transport(listen!) })
    await using client = await open({ env: envOf('_SEEDS=bus/1'), transport: network.transport('client') })
    await client.kv.increment('count', 1)
    expect((await member.kv.increment('count', 1)).value).to.equal(2n)
  })

  it('shares the module of a transport with the commands', async () => {
    const module = fileURLToPath(new URL('../../../examples/websocket/transport.js', import.meta.url))
    const [a, b] = (await freeAddresses(2)).map((address) => `ws://${address}`)
    await using store = await open({ location, env: envOf(`_BOOTSTRAP=a=${a} _TRANSPORT=${module}`) })
    expect(store instanceof Node && store.status().thread).to.equal(true)
    const flags = `--seeds ${a} --transport ${module}`
    const served = start(directory, ...`serve --id b --data b --listen ${b} ${flags}`.split(' '))
    try {
      await until(async () => (await (store as Node).clusterStatus()).nodes.length === 2)
      const script = ['put k v', 'backup file', 'remove-node b'].map((line) => `quorate ${line} ${flags}`).join(' && ')
      const { code, out, error } = await shell(directory, script)
      expect(code, out + error).to.equal(0)
      expect((await shell(directory, `quorate status --seeds ${a}`)).error).to.include('--transport')
    } finally {
      await killChild(served)
    }
  })

  for (const role of ['local store', 'member'])
    it(`waits for the directory of a ${role}, until the timeout`, async () => {
      const env = envOf(role === 'member' ? `_BOOTSTRAP=a=${(await freeAddresses(1))[0]}` : '')
      await using old = await open({ location, env })
      const opening = open({ location, env, directoryTimeoutMs: 600_000 })
      const startMs = performance.now()
      expect(await failureOf(open({ location, env, directoryTimeoutMs: 2000 }))).to.include({ code: 'FOLDER_IN_USE' })
      expect(performance.now() - startMs).to.be.at.least(2000)
      await old.kv.increment('count', 1)
      await old.close()
      await using next = await opening
      expect((await next.kv.increment('count', 1)).value).to.equal(2n)
    })

  it('refuses a job without its module, of which openLocal warns', async () => {
    writeFileSync(join(directory, 'typed.ts'), '')
    const jobs = Object.fromEntries(['typed', 'lost'].map((name) => [name, pathToFileURL(`${directory}/${name}.js`)]))
    expect(await failureOf(open({ location, env: {}, jobs }))).to.match(/"lost" does not exist/)
    await withWarnings('QUORATE_JOB_MODULE', async (messages) => {
      await using _store = await openLocal({ location, jobs })
      expect(messages).to.have.length(1)
    })
  })

  it('gives a local store its logger and the tuning that applies to it', async () => {
    const lines: string[] = []
    const logger = { info() {}, warn() {}, error: (line: string) => lines.push(line) }
    const tuning = { oldVersionBytes: 1000, flushBytes: 1 }
    expect(String(await failureOf(openLocal({ location, tuning })))).to.include('Unknown option `flushBytes`')
    await using store = await open({ location, env: {}, logger, tuning })
    await store.kv.put('a', 'x'.repeat(5000))
    await using snapshot = await store.kv.snapshot()
    await store.kv.put('a', '')
    expect(await failureOf(snapshot.get('a'))).to.include({ code: 'SNAPSHOT_LOST' })
    ;(store as LocalStore).fail(new Error('the disk broke'))
    expect(lines.join()).to.include('the disk broke')
  })

  for (const line of ['', '_BOOTSTRAP=a=a'])
    it(`serves the status of ${line ? 'a member' : 'a local store'} by Request and Response`, async () => {
      await using store = await open({ location, env: envOf(line), transport: new MemoryNetwork().transport('a') })
      await store.ready()
      const handler = statusFetchHandler(store, { path: '/q', authorize: () => true })
      const send = (path: string, method = 'GET') => handler(new Request(`http://localhost${path}`, { method }))
      await store.locks.acquire('<report>')
      await store.kv.view('users/').withIndex('name', String).buildIndexes()
      const page = await (await send('/q/?a=b')).text()
      expect(page).to.include('&#60;report').and.include('href="/q/json"')
      expect(page.match(/(?<=<h2>)[\w ]+/g)!.slice(0, 4)).to.deep.equal(['Locks', 'Indexes', 'Archive', 'Disk space'])
      expect(await (await send('/q/metrics')).text()).to.include('quorate_node_ready 1')
      const responses = await Promise.all([send('/q/ready', 'HEAD'), send('/q/live', 'POST'), send('/live')])
      expect(responses.map(({ status }) => status)).to.deep.equal([200, 405, 404])
      const stopping = store.shutdown({ drainMs: 600_000 })
      expect([(await send('/q/ready')).status, (await send('/q/live')).status]).to.deep.equal([503, 200])
      await store.close()
      expect(await stopping).to.deep.equal({ finished: false })
    })
})

/** Rotates the credentials of three processes of `quorate serve` under load, in the way that Kubernetes updates files. */
import type { ChildProcess } from 'node:child_process'
import { mkdir, mkdtemp, rename, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { type Node, openNode } from '../../src/index.js'
import { type TcpTransport, tcp } from '../../src/transport/tcp.js'
import { main } from '../command/support.js'
import { Authority, hasOpenssl } from '../support/certificates.js'
import { killChild, spawnChild } from '../support/child.js'
import { failureOf, until } from '../support/conditions.js'
import { notRun } from '../support/not-run.js'
import { Reaper } from '../support/reaper.js'
import { firstSeed } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { Load } from './support/load.js'

/** By the name of the variable without its prefix. */
type Files = Record<string, string>

const ids = ['a', 'b', 'c']
const timeoutMs = 60_000

describe('a cluster of quorate serve under load', () => {
  let directory: string
  let seeds: string[]
  let reaper: Reaper
  let children: ChildProcess[]
  let clients: Node[]
  let output: Record<string, string>
  let load: Load

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    seeds = await freeAddresses(3)
    reaper = new Reaper()
    reaper.add('folder', directory)
    children = []
    clients = []
    output = {}
  })
  afterEach(async () => {
    await Promise.allSettled([load?.stop(), ...clients.map((client) => client.close())])
    await Promise.all(children.map((child) => killChild(child)))
    await reaper.end()
  })

  const prints = (id: string, text: string, from = 0) =>
    until(
      () => output[id]!.includes(text, from),
      () => `${id} prints "${text}": ${output[id]}`,
    )

  async function mount(id: string, files: Files): Promise<void> {
    const version = await mkdtemp(join(directory, id, '..'))
    for (const [name, content] of Object.entries(files)) await writeFile(join(version, name), content)
    await symlink(version, join(directory, id, '..data_tmp'))
    await rename(join(directory, id, '..data_tmp'), join(directory, id, '..data'))
  }

  async function spawn(id: string, line: string, files: Files): Promise<void> {
    const cwd = join(directory, id)
    const env = { ...process.env }
    await mkdir(cwd)
    await mount(id, files)
    for (const name of Object.keys(files)) {
      await symlink(join('..data', name), join(cwd, name))
      env[`QUORATE_${name}`] = name
    }
    const child = spawnChild(process.execPath, [main, ...line.split(' ')], { cwd, env, reaper })
    children.push(child)
    output[id] = ''
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (output[id] += text))
  }

  async function connect(transport: TcpTransport): Promise<Node> {
    clients.push(await openNode({ role: 'client', seeds, transport, requestTimeoutMs: timeoutMs }))
    return clients.at(-1)!
  }

  async function start(filesOf: (id: string) => Files, transport: TcpTransport): Promise<Node> {
    const list = ids.map((id, at) => `${id}=${seeds[at]}`).join()
    for (const id of ids) await spawn(id, `serve --id ${id} --bootstrap ${list}`, filesOf(id))
    for (const id of ids) await prints(id, 'ready in cluster')
    const client = await connect(transport)
    load = new Load([client.kv], 'load', firstSeed, async () => JSON.stringify(output), sized(1000, 100))
    load.start()
    return client
  }

  /** Updates one node before the others, so that the load also runs while their files differ. */
  async function roll(filesOf: (id: string) => Files, text = 'reloaded'): Promise<void> {
    const update = async (id: string) => {
      const from = output[id]!.length
      await mount(id, filesOf(id))
      await prints(id, text, from)
    }
    await update('a')
    await load.progress(1)
    await Promise.all([update('b'), update('c')])
    await load.progress()
  }

  async function finish(client: Node): Promise<void> {
    await load.stop()
    await load.check()
    await until(
      async () => (await client.clusterStatus()).groups.every(({ responding }) => responding?.length === 3),
      'all respond',
    )
    expect(JSON.stringify([output, await client.clusterStatus()])).to.not.match(/hush|PRIVATE KEY/)
  }

  const expectCode = async (call: Promise<unknown>, code: string) =>
    expect(await failureOf(call)).to.have.property('code', code)

  it('changes its secret, and restricts and revokes a connected client', async () => {
    const [current, next, shopSecret] = ['c', 'n', 's'].map((letter) => `hush${letter.repeat(40)}`) as [
      string,
      string,
      string,
    ]
    const files =
      (secrets: string, ...entries: object[]) =>
      () => ({ SECRET_FILE: secrets, CLIENTS_FILE: JSON.stringify(entries) })
    const entry = { secret: shopSecret, prefix: 'shop/' }
    const transport = tcp({ secret: current })
    const client = await start(files(`${current}\n`, entry), transport)
    const shop = await connect(tcp({ secret: shopSecret }))
    await shop.kv.put('shop/tea', 'before')
    await expectCode(shop.kv.get('other'), 'NOT_ALLOWED')
    await spawn('watch', `watch shop/ --seeds ${seeds.join()}`, { SECRET_FILE: current! })
    const isWatching = () => client.kv.put('shop/probe', '').then(() => output['watch']!.includes('shop/probe'))
    await until(isWatching, 'the watch has started', undefined, 200)

    const both = `\uFEFF${next}\r\n${current}\r\n`
    await mount('watch', { SECRET_FILE: both })
    transport.secure({ secret: [next!, current!] })
    await roll(files(both, { ...entry, readOnly: true }))
    await expectCode(shop.kv.put('shop/tea', 'forbidden'), 'NOT_ALLOWED')

    await roll(files('', { ...entry, readOnly: true }), 'keeping the previous credentials')
    await expectCode(connect(tcp()), 'UNAUTHENTICATED')
    expect(await shop.kv.get('shop/tea')).to.include({ version: 1 })

    await roll(files(next!))
    await expectCode(shop.kv.get('shop/tea', { timeoutMs: 2000 }), 'TIMEOUT')
    await expectCode(connect(tcp({ secret: shopSecret })), 'UNAUTHENTICATED')
    await expectCode(connect(tcp({ secret: current })), 'UNAUTHENTICATED')
    await client.kv.put('shop/tea', 'after')
    await prints('watch', 'after')
    await finish(client)
  })

  it('changes its certificates and their authority', async function () {
    if (!hasOpenssl) notRun(this, 'openssl is not installed')
    const authorities = [new Authority('first'), new Authority('second')]
    const [old, next] = authorities.map(
      (authority) => new Map([...ids, 'operator'].map((id) => [id, authority.issue(`node:${id}`)])),
    )
    const [oldCa, nextCa] = authorities.map(({ certificate }) => certificate) as [string, string]
    for (const authority of authorities) authority.close()
    const files = (keys: typeof old, certificates: typeof old, ca: string) => (id: string) => ({
      TLS_KEY: keys!.get(id)!.key,
      TLS_CERT: certificates!.get(id)!.cert,
      TLS_CA: ca,
    })
    const ca = oldCa + nextCa
    const tls = { ...old!.get('operator')!, ca }
    const transport = tcp({ tls })
    const client = await start(files(old, old, oldCa), transport)
    await roll(files(old, old, ca))
    await roll(files(old, next, ca), 'one key pair [command line: QUORATE_TLS_KEY, QUORATE_TLS_CERT]')
    await roll(files(next, next, ca))
    transport.secure({ tls: next!.get('operator')! })
    await roll(files(next, next, nextCa))
    await expectCode(connect(tcp({ tls })), 'UNAUTHENTICATED')
    await finish(client)
  })
})

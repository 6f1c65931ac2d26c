import { once } from 'node:events'
import { lstat, readdir, stat, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { openLocal, openNode, verifyBackup } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { Authority } from '../support/certificates.js'
import { endOf, spawnChild } from '../support/child.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { freePorts, withTempDirectory } from '../support/directories.js'
import { allCommands, inProcess } from './in-process.js'
import { main } from './support.js'

const secret = 'a secret of more than thirty-two characters'

function start(...words: string[]) {
  const env = { ...process.env, QUORATE_SECRET: secret }
  return spawnChild(process.execPath, [main, ...words], { stdio: ['ignore', 'pipe', 'pipe'], env })
}

const spawned = (...words: string[]) => endOf(start(...words))
const quorate = (...words: string[]) => inProcess(tmpdir(), words, { QUORATE_SECRET: secret })

describe('npx quorate', () => {
  it('reads, writes, watches and describes a cluster that has a secret', async () => {
    const cluster = await TestCluster.open(3, { transport: (address) => tcp({ listen: address, secret }) })
    try {
      const node = cluster.nodes.get('n1')!
      await node.ready()
      const ask = (...words: string[]) => quorate(...words, '--seeds', cluster.addresses.join())
      const watcher = start('watch', 'users/', '--json', '--seeds', cluster.addresses[0]!)
      let watched = ''
      watcher.stdout!.on('data', (data) => {
        watched += data
      })
      // There is no way to know when the watch starts, so write a key until the command prints a change.
      const isWatching = async () => {
        await node.kv.put('users/first', '')
        return watched !== ''
      }
      await until(isWatching, 'the watch has started', 90_000, 100)

      expect(await ask('put', 'users/ada', '{"n":1}', '--if-version', '0')).to.deep.equal({
        code: 0,
        out: 'version 1\n',
        error: '',
      })
      const [again, read, json, none] = await Promise.all([
        spawned('put', 'users/ada', 'x', '--if-version', '0', '--seeds', cluster.addresses.join()),
        ask('get', 'users/ada'),
        ask('get', 'users/ada', '--json'),
        ask('get', 'users/bob'),
      ])
      expect(again).to.include({ code: 1, out: '' })
      expect(again.error).to.match(/^quorate put: [^\n]+CONDITION_FAILED\)\n$/)
      expect(read).to.deep.equal({ code: 0, out: '{"n":1}\n', error: '' })
      expect(JSON.parse(json.out)).to.include({ key: 'users/ada', value: '{"n":1}', version: 1 })
      expect(none).to.deep.equal({ code: 1, out: '', error: '' })

      await node.kv.put('code', '1', { ttlMs: 3_600_000 })
      expect((await ask('put', 'code', '2', '--if-version', '1')).error).to.match(/--keep-expiry.*EXPIRY_REQUIRED/)
      expect(await ask('put', 'code', '2', '--if-version', '1', '--keep-expiry')).to.include({ code: 0 })
      expect(await node.kv.ttlMs('code')).to.be.at.most(3_600_000)
      expect(await ask('put', 'code', '3', '--if-version', '2', '--ttl-ms', 'Infinity')).to.include({ code: 0 })
      expect(await node.kv.ttlMs('code')).to.equal(Number.POSITIVE_INFINITY)
      await node.kv.delete('code')
      let status = none
      const untilStatus = (flags: string[], holds: () => boolean) => {
        const check = async () => {
          status = await ask('status', ...flags)
          return holds()
        }
        return until(check, () => status, 90_000, 200)
      }
      await untilStatus(['--json'], () => status.code === 0)
      expect(JSON.parse(status.out).nodes.map(({ id }: { id: string }) => id)).to.deep.equal(['n1', 'n2', 'n3'])

      const words = [main, 'get', 'users/ada', '--seeds', cluster.addresses[0]!]
      const locked = await endOf(spawnChild('env', ['-u', 'QUORATE_SECRET', process.execPath, ...words]))
      expect(locked.code).to.equal(2)
      expect(locked.error).to.include('The cluster requires authentication: set QUORATE_SECRET')

      expect(await ask('delete', 'users/ada')).to.include({ code: 0, out: 'deleted\n' })
      await until(() => watched.includes('"delete"'))
      watcher.kill()
      const events = watched.trimEnd().split('\n').slice(-2)
      expect(events.map((line) => JSON.parse(line).type)).to.deep.equal(['put', 'delete'])

      await cluster.stop('n3')
      await untilStatus([], () => /^group 0: led by n[12], 2 of 3 replicas, 0 shards$/m.test(status.out))
      expect(status.code).to.equal(1)
      expect(status.out).to.match(/^node n3 at 127\.0\.0\.1:\d+: does not respond$/m)

      const refused = await ask('remove-node', 'n2')
      expect(refused).to.include({ code: 1, out: '' })
      expect(refused.error).to.match(
        /^quorate remove-node: [^\n]+ n3 is unreachable[^\n]+ --force\] \(QUORUM_AT_RISK\)\n$/,
      )
      expect(await ask('remove-node', 'n3', '--force')).to.deep.equal({
        code: 0,
        out: 'node n3 was removed\n',
        error: '',
      })
      await until(() => [...cluster.nodes.values()].every((each) => each.cluster.nodes().length === 2))
      const absent = 'node n3 is not in the cluster, whose nodes are n1, n2\n'
      expect(await ask('remove-node', 'n3')).to.deep.equal({ code: 0, out: absent, error: '' })
    } finally {
      await cluster.close()
    }
  })

  it('works on a local store, prints terminal-safe text, and tolerates a reader that stops early', () =>
    withTempDirectory(async (directory) => {
      const location = join(directory, 'store')
      const store = await openLocal({ location })
      await store.kv.put('a\u001b[2J\n', Uint8Array.of(0xff))
      const many = Array.from({ length: 5000 }, (_, at) => ({ put: `{k}${at}`, value: 'v'.repeat(100) }))
      await store.kv.batch(many)
      await store.close()

      const local = ['--local', location]
      expect((await quorate('scan', 'a', ...local)).out).to.equal('"a\\u001b[2J\\n"\t\ufffd\n')
      const [entry] = (await quorate('scan', 'a', '--json', ...local)).out.split('\n')
      expect(JSON.parse(entry!)).to.deep.include({ key: 'a\u001b[2J\n', value: { base64: '/w==' } })
      expect((await quorate('get', 'a\u001b[2J\n', ...local)).error).to.include('is not UTF-8 text')
      expect((await quorate('scan', '{k}', '--keys', '--limit', '2', ...local)).out).to.equal('{k}0\n{k}1\n')

      const reader = start('scan', ...local)
      let error = ''
      reader.stderr!.on('data', (data) => (error += data))
      await once(reader.stdout!, 'data')
      reader.stdout!.destroy()
      expect(await once(reader, 'close')).to.deep.equal([0, null])
      expect(error).to.equal('')
    }))

  it("inspects a node's directory, and recovers a cluster from one survivor", () =>
    withTempDirectory(async (location) => {
      const open = () => openNode({ id: 'a', location, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true })
      const node = await open()
      await node.kv.put('k', 'v')
      await node.close()
      const found = await quorate('inspect', location)
      expect(found.out).to.match(/^node a of cluster \S+\ngroup 0: last term \d+, last index \d+, voters a\n/)
      expect(await quorate('recover', location)).to.include({ code: 2, out: '' })
      const done = await spawned('recover', location, '--yes', '--json')
      expect(JSON.parse(done.out).newClusterId).not.to.equal(JSON.parse(done.out).clusterId)
      const again = await open()
      expect(`${Buffer.from((await again.kv.get('k'))!.value)}`).to.equal('v')
      await again.close()
    }))

  it('exits with 2 and a one-line message on a usage error, and creates nothing', () =>
    withTempDirectory(async (directory) => {
      const missing = join(directory, 'missing')
      const wrong: [string[], string][] = [
        [['frobnicate', 'k'], 'Unknown command "frobnicate"; quorate --help lists the commands'],
        [['stauts'], 'Unknown command "stauts": did you mean status?'],
        [['get', 'k', '--seed', 'a'], "Unknown option '--seed': did you mean --seeds?"],
        [['get', 'k'], 'Expected either --seeds or --local'],
        [['get', '--local', directory], 'The argument <key> is missing'],
        [['scan', 'a', 'b', '--local', directory], 'Unexpected argument "b": the command takes only <prefix>'],
        [['get', 'k', '--local', missing], 'There is no local store in'],
        [['backup', join(directory, 'file'), '--local', missing], 'There is no local store in'],
        [['inspect', missing], 'There is no node data in'],
        [['get', 'k', '--seeds', '127.0.0.1:7001,here'], '--seeds to be addresses such as 127.0.0.1:7001, got "here"'],
        [
          ['put', 'k', 'v', '--local', directory, '--ttl-ms', '1s'],
          '--ttl-ms to be an integer of at least 0, got "1s"',
        ],
      ]
      const ends = await Promise.all(wrong.map(([words], at) => (at === 0 ? spawned : quorate)(...words)))
      for (const [at, { code, out, error }] of ends.entries()) {
        expect({ code, out }, error).to.deep.equal({ code: 2, out: '' })
        expect(error)
          .to.match(/^quorate[^\n]+\n$/)
          .and.include(wrong[at]![1])
      }
      const [unused] = await freePorts(1)
      expect((await spawned('status', '--seeds', `127.0.0.1:${unused}`, '--timeout-ms', '1')).code).to.equal(1)
    }))

  it('shows examples in the help of each command', async () => {
    const { out } = await quorate('--help')
    for (const [name, { summary, examples }] of Object.entries(allCommands)) {
      expect(out).to.include(`${name} `).and.include(summary)
      expect(examples, name).not.to.have.length(0)
      for (const example of examples) expect(`${example} `).to.include(`quorate ${name} `)
    }
    expect((await quorate('get', '--help')).out).to.include(allCommands['get']!.examples[0]!)
  })

  it('connects to a cluster with certificates, and names a missing file', () =>
    withTempDirectory(async (directory) => {
      const authority = new Authority('commands')
      const [tls, own] = [authority.issue('node:a'), authority.issue('client:operator')]
      authority.close()
      const env = { ...process.env }
      for (const [name, content] of Object.entries(own)) {
        env[`QUORATE_TLS_${name.toUpperCase()}`] = join(directory, name)
        await writeFile(join(directory, name), content)
      }
      const transport = tcp({ listen: '127.0.0.1:0', tls, clients: [{ name: 'operator' }] })
      await using node = await openNode({ id: 'a', location: join(directory, 'a'), transport, bootstrap: true })
      await node.kv.put('key', 'value')
      const words = [main, 'get', 'key', '--seeds', `${transport.address}, ${transport.address}`]
      expect(await endOf(spawnChild(process.execPath, words, { env }))).to.deep.equal({
        code: 0,
        out: 'value\n',
        error: '',
      })
      delete env['QUORATE_TLS_CA']
      const half = await inProcess(directory, words.slice(1), env)
      expect(half.code).to.equal(2)
      expect(half.error).to.include('QUORATE_TLS_CA is not set')
    }))

  it('backs up to standard output, a pipe, a link, and a file that only its owner can read', () =>
    withTempDirectory(async (cwd) => {
      const store = await openLocal({ location: join(cwd, 'data') })
      await store.kv.put('key', 'value')
      await store.close()
      await writeFile(join(cwd, 'target'), 'older')
      await symlink('target', join(cwd, 'link'))
      const script = `backup() { "${process.execPath}" "${main}" backup $1 --local data; }
        mkfifo pipe; cat pipe >piped & backup - | cat >printed && backup pipe && backup link && backup file; wait`
      expect(await endOf(spawnChild('sh', ['-c', script], { cwd }))).to.include({ code: 0, error: '' })
      const backups = ['piped', 'printed', 'target', 'file']
      for (const name of backups) expect(await verifyBackup(join(cwd, name)), name).to.include({ entries: 1 })
      expect((await lstat(join(cwd, 'link'))).isSymbolicLink()).to.equal(true)
      expect((await stat(join(cwd, 'file'))).mode & 0o777).to.equal(0o600)
      expect(await readdir(cwd)).to.have.members([...backups, 'data', 'link', 'pipe'])
    }))

  it('prints its version, and the help of a command', async () => {
    expect((await spawned('--version')).out).to.match(/^\d+\.\d+\.\d+\n$/)
    expect((await quorate('help', 'get')).out).to.match(/^quorate get /)
  })
})

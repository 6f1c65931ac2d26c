/** Tests `rejoinIfCorrupt` with real directories and sockets. */
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { ClassicLevel } from 'classic-level'
import { Seams } from '../../../sim/nodes/seams.js'
import { probeQuery } from '../../../src/engine/disk-watch.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { CorruptionError, InvalidArgumentError, type MemberOptions, openNode } from '../../../src/index.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import { failureOf, until } from '../../support/conditions.js'
import { type Site, withSite } from '../../support/site.js'
import { usualThreadMode } from '../../support/thread-mode.js'
import { quickTimers } from '../../support/timers.js'
import { withWarnings } from '../../support/warnings.js'

const ids = ['a', 'b', 'c']
const rejoin = { rejoinIfCorrupt: true }
const briefly = { ...rejoin, openTimeoutMs: 300 }
const filesOf = (directory: string, pattern: RegExp) =>
  readdirSync(directory).flatMap((name) => (pattern.test(name) ? [join(directory, name)] : []))
const setAsideIn = (site: Site, id: string) => filesOf(site.location(id), /^corrupt-/)
const remove = (database: string, pattern: RegExp) => (location: string) => {
  const files = filesOf(join(location, database), pattern)
  expect(files).not.to.be.empty
  for (const file of files) rmSync(file)
}
const flip = (database: string, pattern: RegExp) => (location: string) => {
  const [file] = filesOf(join(location, database), pattern) as [string]
  const bytes = readFileSync(file)
  bytes[20]! ^= 1
  writeFileSync(file, bytes)
}
const loseState = remove('state', /^CURRENT$/)

async function withLevel(location: string, run: (level: ClassicLevel<Buffer, Buffer>) => Promise<unknown>) {
  const level = new ClassicLevel<Buffer, Buffer>(location, { keyEncoding: 'buffer', valueEncoding: 'buffer' })
  await level.open()
  await run(level).finally(() => level.close())
}

/** Closes a node, moves its databases' contents into tables, and damages its directory. */
async function damage(site: Site, id: string, fault: (location: string) => void): Promise<void> {
  await site.close(id)
  for (const name of ['log', 'state']) await withLevel(join(site.location(id), name), async () => {})
  fault(site.location(id))
}

function withCluster(run: (site: Site, warnings: readonly string[]) => Promise<void>, replicas = 3): Promise<void> {
  return withWarnings('QUORATE_SET_ASIDE', (warnings) =>
    withSite(async (site) => {
      await site.assignAddresses(...ids)
      const bootstrap = { nodes: site.list(...ids), replicas, groups: 2 }
      const [node] = await Promise.all(ids.map((id) => site.open(id, { bootstrap, tuning: quickTimers })))
      await node!.kv.put('key', 'value')
      await until(() => [...site.nodes.values()].every((each) => each.status().state === 'member'))
      if (replicas === 3) await until(() => site.isReplicatedOn(...ids))
      await run(site, warnings)
    }),
  )
}

async function expectRefusal(site: Site, id: string, options: Partial<MemberOptions>, reason: RegExp): Promise<void> {
  const before = setAsideIn(site, id)
  const error = await failureOf(site.open(id, options))
  expect(error).to.be.instanceOf(CorruptionError).and.include({ code: 'CORRUPTION' })
  expect((error as Error).message, (error as Error).message).to.match(reason)
  expect(setAsideIn(site, id)).to.deep.equal(before)
}

async function expectHealed(site: Site, id: string): Promise<void> {
  await until(() => site.isReplicatedOn(...ids))
  const { kv } = site.nodes.get(id)!
  await until(async () => (await kv.get('key', { consistency: 'stale' })) !== undefined)
  expect(new Set([...site.nodes.values()].map((node) => node.status().clusterId)).size).to.equal(1)
}

describe('a node with rejoinIfCorrupt', () => {
  it('rejoins after each kind of corruption, without seeds or an id, and never bootstraps again', () =>
    withCluster(async (site, warnings) => {
      const faults = {
        'a table of the state is missing': remove('state', /\.ldb$/),
        'the tables of the log database are missing': remove('log', /\.ldb$/),
        'a table of the log database is corrupt': flip('log', /\.ldb$/),
        'CURRENT is missing': remove('log', /^CURRENT$/),
        'only the segments of the log remain': remove('log', /^(?!segment-)/),
        'MANIFEST is corrupt': flip('state', /^MANIFEST/),
        'the segments are missing': remove('log', /^segment-/),
      }
      for (const [name, fault] of Object.entries(faults)) {
        await damage(site, 'a', fault)
        await expectRefusal(site, 'a', {}, /With `rejoinIfCorrupt: true`/)
        const segments = readdirSync(join(site.location('a'), 'log')).filter((file) => file.startsWith('segment-'))
        const lines: string[] = []
        const logger = { info: () => {}, warn: (line: string) => lines.push(line), error: () => {} }
        const transport = tcp({ listen: site.address('a') })
        site.nodes.set(
          'a',
          await openNode({
            location: site.location('a'),
            transport,
            bootstrap: true,
            logger,
            ...rejoin,
            ...usualThreadMode,
          }),
        )
        await expectHealed(site, 'a')
        const [path, ...others] = setAsideIn(site, 'a') as [string]
        expect(others, name).to.be.empty
        expect(readdirSync(join(path, 'log'))).to.include.members(segments)
        expect(lines[0]).to.include(`node a: has moved its corrupt data to ${path}`)
        expect(warnings.at(-1)).to.include(path)
        expect(site.nodes.get('a')!.status().warnings?.join()).to.include(path)
        expect(lines[0]).to.include(readFileSync(join(path, 'reason.txt'), 'utf8').trim())
        rmSync(path, { recursive: true })
      }
    }))

  it('changes nothing while another node is down or corrupt too', () =>
    withCluster(async (site) => {
      await Promise.all([damage(site, 'a', loseState), damage(site, 'b', loseState)])
      const noMajority = /CURRENT file is missing. The node has not set its data aside, because groups 0, 1, 2 have no/
      await Promise.all([expectRefusal(site, 'a', briefly, noMajority), expectRefusal(site, 'b', briefly, noMajority)])
      await site.close('c')
      await expectRefusal(site, 'a', briefly, /no other node of its cluster responded \(127.0.0.1/)
    }))

  it('does not count a node that has come back with an empty directory', () =>
    withCluster(async (site) => {
      await Promise.all([damage(site, 'a', loseState), site.wipe('b')])
      await site.open('b', { seeds: [site.address('c')] })
      await expectRefusal(site, 'a', briefly, /no healthy majority/)
    }))

  it('does not count a node that cannot write', () =>
    withCluster(async (site) => {
      await damage(site, 'a', loseState)
      const isLed = (id: string) =>
        site.nodes
          .get(id)!
          .status()
          .groups.every(({ leader }) => leader && leader !== 'a')
      await until(() => isLed('b') && isLed('c'))
      const seams = new Seams()
      seams.replace(Messenger, 'request', (request) => {
        return async function (...parameters) {
          const isProbeOfB = parameters[0] === site.address('b') && parameters[1] === probeQuery.method
          return isProbeOfB ? Uint8Array.of(0) : request.apply(this, parameters)
        }
      })
      await expectRefusal(site, 'a', { ...briefly, thread: false }, /no healthy majority/).finally(() => seams.remove())
    }))

  it('keeps the only replica of a group', () =>
    withCluster(async (site) => {
      const groups = await site.nodes.get('a')!.cluster.groups()
      const id = groups.find(({ group }) => group === 2)!.members[0]!
      await damage(site, id, loseState)
      await expectRefusal(site, id, briefly, /2 ha(s|ve) no healthy majority/)
    }, 1))

  it('needs its id and an address if nothing can be read, and keeps at most two old copies', () =>
    withCluster(async (site) => {
      await damage(site, 'a', (location) => {
        for (const database of ['log', 'state']) remove(database, /\.ldb$/)(location)
      })
      const transport = tcp({ listen: site.address('a') })
      const anonymous = openNode({ location: site.location('a'), transport, ...rejoin, ...usualThreadMode })
      expect(await failureOf(anonymous))
        .to.have.property('message')
        .that.matches(/pass `id`/)
      await expectRefusal(site, 'a', rejoin, /pass `seeds`/)
      const seeds = [site.address('b')]
      await expectRefusal(site, 'a', { ...rejoin, seeds, id: 'x' }, /node x is not, or no longer, a member/)
      for (const options of [{ seeds }, { bootstrap: { nodes: site.list(...ids) } }]) {
        await site.open('a', { ...rejoin, ...options })
        await expectHealed(site, 'a')
        await damage(site, 'a', loseState)
      }
      await expectRefusal(site, 'a', rejoin, /2 times already; check the disk, and delete .*corrupt-/)
    }))

  it('leaves alone a directory that is in use, of another node, of a later release, or of a removed node', () =>
    withCluster(async (site) => {
      const codeOf = async (options: Partial<MemberOptions>) =>
        ((await failureOf(site.open('a', { ...rejoin, ...options }))) as { code: string }).code
      expect(await codeOf({})).to.equal('FOLDER_IN_USE')
      expect(await failureOf(site.open('a', { ...rejoin, openDatabase: openLevel }))).to.be.instanceOf(
        InvalidArgumentError,
      )
      await site.close('a')
      const addToVersion = (amount: number) =>
        withLevel(join(site.location('a'), 'log'), async (level) => {
          const identity = (await level.get(Buffer.of(0)))!
          identity[0]! += amount
          await level.put(Buffer.of(0), identity)
        })
      await addToVersion(1)
      await expectRefusal(site, 'a', rejoin, /another version of quorate.*with that version$/)
      loseState(site.location('a'))
      await expectRefusal(site, 'a', rejoin, /another version of quorate.*with that version$/)
      await addToVersion(-1)
      expect(await codeOf({ id: 'x' })).to.equal('WRONG_NODE')
      await site.nodes.get('b')!.cluster.remove('a')
      await expectRefusal(site, 'a', rejoin, /no longer, a member/)
    }))
})

/** Tests that fencing tokens rise through restores, salvages and recoveries, whatever the clock says. */
import { createWriteStream } from 'node:fs'
import { cp } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { forgetWarnings } from '../../src/base/warn-once.js'
import {
  type LocalStore,
  type Node,
  openLocal,
  openNode,
  recoverFromQuorumLoss,
  salvageLocal,
} from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { withSite } from '../support/site.js'

const tokenOf = (store: LocalStore | Node) => store.lock('billing').run(({ token }) => Number(token))

async function localToken(options: Parameters<typeof openLocal>[0], backup?: string): Promise<number> {
  const store = await openLocal(options)
  try {
    if (backup !== undefined) await store.backup(createWriteStream(backup))
    return await tokenOf(store)
  } finally {
    await store.close()
  }
}

function expectRising(tokens: readonly number[]): void {
  expect(tokens).to.deep.equal([...new Set(tokens)].sort((one, other) => one - other))
  expect(tokens.every(Number.isSafeInteger)).to.equal(true)
}

/** Uses each feature that stores or transmits a revision. */
async function useRevisions(node: Node, name: string): Promise<void> {
  const { kv } = node
  const watch = kv.watch({ prefix: name, bookmarks: true })
  const events = watch[Symbol.asyncIterator]()
  await events.next()
  const { revision } = await kv.put(name, 'first')
  expect(revision).to.be.above(2 ** 50)
  const { cursor } = watch
  await events.return!()
  const second = await kv.put(name, 'second', { ifRevision: revision })
  const seen: number[] = []
  for await (const event of kv.watch({ prefix: name, cursor: cursor! }))
    if ('revision' in event && seen.push(event.revision) === 2) break
  expect(seen).to.deep.equal([revision, second.revision])
  await kv.transaction(async (tx) => tx.put(`${name}/copy`, (await tx.get(name))!.value))
  const snapshot = await kv.snapshot()
  expect((await snapshot.get(name))?.revision).to.equal(second.revision)
  await snapshot.close()
  const handle = await node.locks.acquire(`{${name}}`)
  await handle.put(`{${name}}/fenced`, 'value')
  await handle.release()
  const queue = new Queue(kv, name)
  await queue.add('job')
  const jobs: unknown[] = []
  const worker = queue.work((job) => void jobs.push(job))
  await until(() => jobs.length === 1)
  await worker.close()
}

describe('fencing tokens', () => {
  it('rise through repeated restores of one backup, and through a salvage', () =>
    withTempDirectory(async (directory) => {
      const at = (name: string) => join(directory, name)
      const tokens = [await localToken({ location: at('a') }, at('backup'))]
      for (const name of ['b', 'c']) tokens.push(await localToken({ location: at(name), restoreFrom: at('backup') }))
      await salvageLocal(at('b'), createWriteStream(at('salvaged')))
      for (const name of ['d', 'e']) tokens.push(await localToken({ location: at(name), restoreFrom: at('salvaged') }))
      expectRising(tokens)
    }))

  for (const [year, isRestored] of [
    [1969, false],
    [1971, false],
    [2021, true],
    [2300, true],
    [200_000, false],
  ] as const)
    it(`rise, with a warning, through a restore whose clock says ${year}`, () =>
      withTempDirectory(async (directory) => {
        const at = (name: string) => join(directory, name)
        let before = await localToken({ location: at('a') }, at('backup'))
        if (isRestored) before = await localToken({ location: at('b'), restoreFrom: at('backup') }, at('backup'))
        const runtime = { ...systemRuntime, wallClockMs: () => Date.UTC(year, 0) }
        const codes: unknown[] = []
        const onWarning = (warning: NodeJS.ErrnoException) => codes.push(warning.code)
        forgetWarnings()
        process.on('warning', onWarning)
        const after = await localToken({ location: at('c'), restoreFrom: at('backup'), runtime }).finally(() =>
          process.off('warning', onWarning),
        )
        expect(after - before).to.be.closeTo(2 ** 32, 10)
        expect(codes).to.include('QUORATE_CLOCK')
      }))

  it('rise through the recovery of a restored cluster, and on a member that joins it', () =>
    withSite(async (site) => {
      await site.assignAddresses('a', 'b')
      const restoreFrom = site.location('backup')
      const tokens = [await localToken({ location: site.location('local') }, restoreFrom)]
      const open = async (id: string, name: string, options = {}) => {
        const transport = tcp({ listen: site.address(id) })
        const node = await openNode({ id, location: site.location(name), transport, ...options })
        site.nodes.set(id, node)
        await node.ready()
        return node
      }
      await open('a', 'a', { bootstrap: { restoreFrom, groups: 2 } })
      await site.close('a')
      await cp(site.location('a'), site.location('lagging'), { recursive: true })
      tokens.push(await tokenOf(await open('a', 'a')))
      await site.close('a')
      await recoverFromQuorumLoss({ location: site.location('lagging') })
      const recovered = await open('a', 'lagging')
      tokens.push(await tokenOf(recovered))
      await useRevisions(recovered, 'first')
      const joined = await site.open('b', { seeds: [site.address('a')] })
      await until(() => site.isReplicatedOn('a', 'b'))
      for (const group of [1, 2]) await joined.cluster.transfer(group, 'b')
      tokens.push(await tokenOf(joined))
      await useRevisions(joined, 'second')
      expectRising(tokens)
      expect(site.failures).to.deep.equal([])
    }))
})

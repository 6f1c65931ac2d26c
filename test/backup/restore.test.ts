/** Tests backups and restores that are interrupted, are slow, or run while the cluster scales out. */
import { PassThrough, Readable, Writable } from 'node:stream'
import { expect } from 'chai'
import { BackupEncoder } from '../../src/backup/format.js'
import { Writer } from '../../src/base/codec.js'
import { StateStore } from '../../src/engine/storage/state/state-store.js'
import { openLocal, verifyBackup } from '../../src/index.js'
import { RestoreAction, readRestoreEntry } from '../../src/protocol/entries/restore-entry.js'
import { writeSavedEntry } from '../../src/protocol/entries/saved-entry.js'
import { LeaderMethod } from '../../src/shard/leader-messages.js'
import { Leaders } from '../../src/shard/leaders.js'
import { keys, type ShardLab } from '../labs/support/shard-lab.js'
import { shardScenario as scenario } from '../labs/support/shard-scenario.js'
import { withCluster } from '../support/cluster.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

async function* file() {
  const encoder = new BackupEncoder()
  yield encoder.head({ id: Buffer.alloc(16, 7), clusterId: 'c1', shards: 64 })
  for (const key of keys.map((each) => Buffer.from(each))) {
    const writer = new Writer()
    writeSavedEntry(writer, { key, value: key, version: 1, revision: 1, expiry: undefined })
    yield encoder.entries([writer.finish()])
  }
  yield encoder.end({ entries: keys.length, revision: 1 })
}

const nowhere = () => new Writable({ write: (_piece, _encoding, done) => done() })
const waiting = { timeoutMs: 30_000 }
const interruption = new Error('interrupted')
const interrupt = () => {
  throw interruption
}

async function checkRestored(lab: ShardLab): Promise<void> {
  await lab.checkAll(await lab.createClient(), new Map(keys.map((key) => [key, key])))
}

/** Does something before a step of a restore is sent. */
function beforeStep(lab: ShardLab, act: (action: number, group: number) => unknown): void {
  lab.seams.replace(Leaders, 'request', (ask) => {
    return async function (question) {
      if (question.method === LeaderMethod.propose) await act(readRestoreEntry(question.entry!).action, question.group)
      return ask.call(this, question)
    }
  })
}

describe('a restore', () => {
  scenario('can be repeated after an interruption, although a group was added since', {}, async (lab) => {
    const cluster = await lab.controller()
    expect(await failureOf(cluster.restore(file, { onProgress: interrupt }))).to.equal(interruption)
    await cluster.addGroup()
    await cluster.restore(file, waiting)
    await lab.balanced(2)
    await checkRestored(lab)
  })

  scenario('follows shards that move while it starts', {}, async (lab) => {
    const cluster = await lab.controller()
    let grown: Promise<void> | undefined
    beforeStep(lab, () => (grown ??= cluster.addGroup().then(() => lab.balanced(2))))
    await cluster.restore(file, waiting)
    await checkRestored(lab)
  })

  scenario('finishes in the remaining group after a finished group has given shards away', {}, async (lab) => {
    const cluster = await lab.controller()
    await cluster.addGroup()
    await lab.balanced(2)
    let ends = 0
    beforeStep(lab, (action, group) => action === RestoreAction.end && group === 2 && ends++ === 0 && interrupt())
    expect(await failureOf(cluster.restore(file))).to.equal(interruption)
    await cluster.addGroup()
    await lab.sleep(3000)
    await cluster.restore(file, waiting)
    await lab.balanced(3)
    await checkRestored(lab)
    const again = await failureOf(cluster.restore(file))
    expect(again).to.include({ code: 'NOT_EMPTY' })
    expect(String(again)).to.include('already been restored')
  })

  scenario('that is aborted while a used cluster refuses it leaves every group serving', {}, async (lab) => {
    const [cluster, kv] = [await lab.controller(), await lab.createClient()]
    await cluster.addGroup()
    await lab.balanced(2)
    await kv.put(keys[0]!, 'before')
    const stop = new AbortController()
    lab.seams.replace(Leaders, 'request', (ask) => {
      return async function (request) {
        const response = await ask.call(this, request)
        if (request.method === LeaderMethod.propose && response.isDone) stop.abort(interruption)
        return request.signal.aborted ? interrupt() : response
      }
    })
    expect(await failureOf(cluster.restore(file, { signal: stop.signal }))).to.equal(interruption)
    await Promise.all(keys.map((key) => kv.put(key, key)))
    await checkRestored(lab)
  })

  scenario('that fails early when it is repeated does not reopen a half-restored cluster', {}, async (lab) => {
    const [cluster, kv] = [await lab.controller(), await lab.createClient()]
    await failureOf(cluster.restore(file, { onProgress: interrupt }))
    let begins = 0
    beforeStep(lab, (action) => action === RestoreAction.begin && begins++ === 0 && interrupt())
    expect(await failureOf(cluster.restore(file))).to.equal(interruption)
    expect(await failureOf(kv.get(keys[0]!, { timeoutMs: 2000 }))).to.be.an('error')
    await cluster.restore(file, waiting)
    await checkRestored(lab)
  })

  scenario('times out on a stalled stream, and destroys the stream', {}, async (lab) => {
    const cluster = await lab.controller()
    const stream = new PassThrough()
    const failure = failureOf(cluster.restore(() => stream, { timeoutMs: 100 }))
    expect(await Promise.race([failure, lab.sleep(1000)])).to.include({ code: 'TIMEOUT' })
    expect(stream.destroyed).to.equal(true)
  })

  it('destroys a stream that does not contain a backup', async () => {
    const stream = new Readable({ read: () => stream.push('something else\n') })
    expect(await failureOf(verifyBackup(() => stream))).to.include({ code: 'BAD_BACKUP' })
    expect(stream.destroyed).to.equal(true)
  })
})

describe('a backup', () => {
  scenario('is refused while a cluster is partly restored', {}, async (lab) => {
    const cluster = await lab.controller()
    await failureOf(cluster.restore(file, { onProgress: interrupt }))
    expect(String(await failureOf(cluster.backup(nowhere())))).to.include('being restored')
  })

  it('is refused while a local store is partly restored', () =>
    withTempDirectory(async (location) => {
      const store = await openLocal({ location })
      try {
        await failureOf(store.restore(file, { onProgress: interrupt }))
        expect(String(await failureOf(store.backup(nowhere())))).to.include('being restored')
        await store.restore(file)
        expect(await store.backup(nowhere())).to.include({ entries: keys.length })
      } finally {
        await store.close()
      }
    }))

  scenario('refuses a destination that is not a stream, and an invalid timeout', {}, async (lab) => {
    const cluster = await lab.controller()
    const invalid = { code: 'INVALID_ARGUMENT' }
    for (const path of [null, './backup', 5]) expect(await failureOf(cluster.backup(path as never))).to.include(invalid)
    for (const timeoutMs of [Number.NaN, -1]) {
      expect(await failureOf(cluster.backup(nowhere(), { timeoutMs }))).to.include(invalid)
      expect(await failureOf(cluster.restore(file, { timeoutMs }))).to.include(invalid)
    }
  })

  it('causes no listener leak warning with many groups', async () => {
    const warnings: string[] = []
    const note = ({ name }: Error) => warnings.push(name)
    process.on('warning', note)
    try {
      await withCluster(1, async ({ nodes }) => void (await nodes.get('n1')!.cluster.backup(nowhere())), { groups: 12 })
    } finally {
      process.off('warning', note)
    }
    expect(warnings).to.not.include('MaxListenersExceededWarning')
  })

  scenario('skips the records that it omits without reading them all', {}, async (lab) => {
    const [cluster, kv] = [await lab.controller(), await lab.createClient()]
    // Each has a second record, in the index of deadlines.
    await Promise.all(Array.from({ length: 500 }, (_, at) => kv.put(`{tag}${at}`, '', { ttlMs: 3_600_000 })))
    let count = 0
    lab.seams.replace(StateStore, 'records', (records) => {
      return async function* (...range) {
        for await (const each of records.apply(this, range)) {
          count++
          yield each
        }
      }
    })
    expect(await cluster.backup(nowhere())).to.include({ entries: 500 })
    expect(count).to.be.below(600)
  })

  for (const delayMs of [120, 450])
    scenario(`succeeds when each commit takes ${delayMs} ms`, {}, async (lab) => {
      const cluster = await lab.controller()
      await cluster.restore(file)
      lab.delayCommits(delayMs)
      expect(await cluster.backup(nowhere(), waiting)).to.include({ entries: keys.length })
    })
})

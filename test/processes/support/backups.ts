/**
 * Takes backups continuously during a round's fault, and immediately restores each into a new store.
 *
 * Invariants:
 * 1. A backup that fails does so with UnavailableError, within its timeout.
 * 2. Once the cluster is healthy again, a backup succeeds.
 */
import { appendFile, mkdtemp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { Seams } from '../../../sim/nodes/seams.js'
import { type KV, type Node, openLocal, UnavailableError, verifyBackup } from '../../../src/index.js'
import { LeaderMethod } from '../../../src/shard/leader-messages.js'
import { Leaders } from '../../../src/shard/leaders.js'
import { TestCluster } from '../../support/cluster.js'
import { quickTimers } from '../../support/timers.js'
import type { FaultContext } from './fault.js'
import type { Ledger } from './load.js'
import { type BackupContent, readRestored } from './point-in-time.js'

const maxTimeoutMs = 20_000
/** Slack for a busy machine. A backup that exceeds its timeout by more than this counts as hung. */
const graceMs = 5000
const maxWriteMs = 500
const maxBarrierDelayMs = 150

export interface BackupsOptions extends Pick<FaultContext, 'cluster' | 'load' | 'random'> {
  readonly clients: readonly Node[]
  readonly ledger: Ledger
}

export class Backups {
  /** The contents of the successful backups. */
  readonly contents: BackupContent[] = []
  failed = 0
  readonly #options: BackupsOptions

  constructor(options: BackupsOptions) {
    this.#options = options
  }

  /**
   * Takes backups one after another until `work` settles. Each group's barrier is delayed randomly; otherwise the
   * barriers would be so close together that an inconsistent backup would rarely be detected.
   */
  async during(work: Promise<unknown>): Promise<void> {
    const { random } = this.#options
    const seams = new Seams()
    seams.replace(Leaders, 'request', (ask) => {
      return async function (request) {
        if (request.method === LeaderMethod.propose) await sleep(random.integer(0, maxBarrierDelayMs))
        return ask.call(this, request)
      }
    })
    try {
      await this.#takeUntil(work)
    } finally {
      seams.remove()
    }
  }

  async #takeUntil(work: Promise<unknown>): Promise<void> {
    const { random, load } = this.#options
    let isDone = false
    void work.finally(() => {
      isDone = true
    })
    while (!isDone) {
      const error = await this.#take(random.chance(0.3) ? random.integer(1, 1000) : maxTimeoutMs)
      await load.rest(1, work)
      if (error === null) continue
      if (!(error instanceof UnavailableError)) throw error
      this.failed++
    }
  }

  /** Takes a backup after the fault has ended. It must succeed. */
  async takeLast(): Promise<void> {
    const error = await this.#take(maxTimeoutMs)
    if (error !== null) throw error
  }

  /** Takes and restores one backup. Resolves to null on success, or to the error with which the backup failed. */
  async #take(timeoutMs: number): Promise<unknown> {
    const { cluster, load, random, clients } = this.#options
    const directory = await mkdtemp(join(cluster.directory, 'backup-'))
    try {
      const file = join(directory, 'file')
      const startMs = load.history.now()
      const writable = slowFile(file, random.integer(0, maxWriteMs))
      const backup = random.pick(clients).cluster.backup(writable, { timeoutMs })
      const error = await Promise.race([
        backup.then(
          () => null,
          (reason: unknown) => reason,
        ),
        sleep(timeoutMs + graceMs, new Error(`A backup hung past its timeout of ${timeoutMs} ms`), { ref: false }),
      ])
      if (error !== null) return error
      const endMs = load.history.now()
      await verifyBackup(file)
      const read = async (kv: KV) => void this.contents.push(await readCopy(this.#options, kv, startMs, endMs))
      await (random.chance(0.1) ? this.#restoreCluster(file, read) : this.#restoreLocal(file, directory, read))
      return null
    } finally {
      await rm(directory, { recursive: true, force: true, maxRetries: 3 })
    }
  }

  async #restoreLocal(file: string, directory: string, read: (kv: KV) => Promise<void>): Promise<void> {
    const store = await openLocal({ location: join(directory, 'local'), shards: this.#options.random.integer(1, 16) })
    try {
      await store.restore(file)
      await read(store.kv)
    } finally {
      await store.close()
    }
  }

  async #restoreCluster(file: string, read: (kv: KV) => Promise<void>): Promise<void> {
    const { random } = this.#options
    const bootstrap = { groups: random.integer(1, 3), shards: 16 }
    const cluster = await TestCluster.open(random.integer(1, 3), { bootstrap, node: { tuning: quickTimers } })
    try {
      const node = cluster.nodes.get('n1')!
      await node.cluster.restore(file)
      await read(node.kv)
    } finally {
      await cluster.close()
    }
  }
}

/**
 * Reads this round's keys, which are checked when the round ends. All keys of earlier rounds must be present, and no
 * others.
 */
export async function readCopy(
  { load, ledger }: BackupsOptions,
  kv: KV,
  startMs: number,
  endMs: number,
): Promise<BackupContent> {
  await ledger.check(kv)
  const reads = await readRestored(kv, load.keys)
  const transactional = await load.transactions.readCopy(kv, startMs, endMs)
  const count = ledger.size + transactional + reads.filter(({ version }) => version !== 0).length
  const found = (await kv.count({ lt: 'expiring/' })) + (await kv.count({ gte: 'expiring0' }))
  if (found !== count) throw new Error(`A backup has ${found} keys, but clients wrote ${count}`)
  return { reads, startMs, endMs }
}

/** Returns a stream that writes one chunk at a time, slowly, so that nodes die before they have sent their part. */
function slowFile(path: string, writeMs: number): Writable {
  return new Writable({
    highWaterMark: 1,
    write(chunk: Uint8Array, _encoding, done) {
      sleep(writeMs)
        .then(() => appendFile(path, chunk))
        .then(() => done(), done)
    },
  })
}

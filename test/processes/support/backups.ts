/**
 * Backups that clients take again and again while a round's fault happens, each restored at once into a new store.
 *
 * Invariants:
 * 1. One that does not come about fails with UnavailableError, and within its limit.
 * 2. When the cluster is whole again, one comes about.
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
import type { Ledger } from './load.js'
import { type Moment, readRestored } from './point-in-time.js'
import type { Scene } from './scene.js'

const longestMs = 20_000
/** For a busy machine: later than this after its limit a backup hangs. */
const graceMs = 5000
const longestWriteMs = 500
const longestCutDelayMs = 150

export interface BackupsOptions extends Pick<Scene, 'cluster' | 'load' | 'random'> {
  readonly clients: readonly Node[]
  readonly ledger: Ledger
}

export class Backups {
  /** Of those that came about. */
  readonly moments: Moment[] = []
  failed = 0
  readonly #options: BackupsOptions

  constructor(options: BackupsOptions) {
    this.#options = options
  }

  /**
   * Takes one after the other until the work is over. The groups get their cuts at different times: else those are so
   * close together that a moment that is none would hardly show.
   */
  async during(work: Promise<unknown>): Promise<void> {
    const { random } = this.#options
    const seams = new Seams()
    seams.replace(Leaders, 'ask', (ask) => {
      return async function (question) {
        if (question.method === LeaderMethod.propose) await sleep(random.integer(0, longestCutDelayMs))
        return ask.call(this, question)
      }
    })
    try {
      await this.#takeUntil(work)
    } finally {
      seams.remove()
    }
  }

  async #takeUntil(work: Promise<unknown>): Promise<void> {
    const { random } = this.#options
    let isOver = false
    void work.finally(() => {
      isOver = true
    })
    while (!isOver) {
      const error = await this.#take(random.chance(0.3) ? random.integer(1, 1000) : longestMs)
      if (error === null) continue
      if (!(error instanceof UnavailableError)) throw error
      this.failed++
    }
  }

  /** Takes one that nothing is in the way of. */
  async takeLast(): Promise<void> {
    const error = await this.#take(longestMs)
    if (error !== null) throw error
  }

  /** Resolves to why it did not come about. */
  async #take(timeoutMs: number): Promise<unknown> {
    const { cluster, load, random, clients } = this.#options
    const folder = await mkdtemp(join(cluster.folder, 'backup-'))
    try {
      const file = join(folder, 'file')
      const startMs = load.history.now()
      const writable = slowFile(file, random.integer(0, longestWriteMs))
      const backup = random.pick(clients).cluster.backup(writable, { timeoutMs })
      const error = await Promise.race([
        backup.then(
          () => null,
          (reason: unknown) => reason,
        ),
        sleep(timeoutMs + graceMs, new Error(`a backup hangs: it was to end within ${timeoutMs} ms`), { ref: false }),
      ])
      if (error !== null) return error
      const endMs = load.history.now()
      await verifyBackup(file)
      const reads = random.chance(0.1) ? await this.#restoreCluster(file) : await this.#restoreLocal(file, folder)
      this.moments.push({ reads, startMs, endMs })
      return null
    } finally {
      await rm(folder, { recursive: true, force: true, maxRetries: 3 })
    }
  }

  async #restoreLocal(file: string, folder: string): Promise<Moment['reads']> {
    const store = await openLocal({ location: join(folder, 'local'), shards: this.#options.random.integer(1, 16) })
    try {
      await store.restore(file)
      return await this.#read(store.kv)
    } finally {
      await store.close()
    }
  }

  async #restoreCluster(file: string): Promise<Moment['reads']> {
    const { random } = this.#options
    const bootstrap = { groups: random.integer(1, 3), shards: 16 }
    const cluster = await TestCluster.open(random.integer(1, 3), { bootstrap, node: { tuning: quickTimers } })
    try {
      const node = cluster.nodes.get('n1')!
      await node.cluster.restore(file)
      return await this.#read(node.kv)
    } finally {
      await cluster.close()
    }
  }

  /** What this round writes is judged at its end; of earlier rounds all must be there, and nothing else. */
  async #read(kv: KV): Promise<Moment['reads']> {
    const { load, ledger } = this.#options
    await ledger.check(kv)
    const reads = await readRestored(kv, load.keys)
    const count = ledger.size + reads.filter(({ version }) => version !== 0).length
    const found = await kv.count()
    if (found !== count) throw new Error(`a backup has ${found} keys, of which clients wrote ${count}`)
    return reads
  }
}

/** Takes one piece at a time, and long over it: nodes are to die that have yet to send their part. */
function slowFile(path: string, writeMs: number): Writable {
  return new Writable({
    highWaterMark: 1,
    write(piece: Uint8Array, _encoding, done) {
      sleep(writeMs)
        .then(() => appendFile(path, piece))
        .then(() => done(), done)
    },
  })
}

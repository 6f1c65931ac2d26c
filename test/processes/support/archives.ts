/**
 * Interrupts the destination of a cluster's archive during a round's fault, and then restores random points of the round.
 *
 * Invariants:
 * 1. Once the cluster is healthy again, the archive gets new points, and has no missing or corrupt object.
 * 2. A point shows one moment between its writer's previous point and its own time.
 */
import { mkdirSync, readdirSync, renameSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { isPoint, parseName } from '../../../src/backup/archive/timeline.js'
import { verifyArchive } from '../../../src/index.js'
import { withRestored } from '../../backup/archive/support.js'
import { until } from '../../support/conditions.js'
import { type BackupsOptions, readCopy } from './backups.js'
import type { BackupContent } from './point-in-time.js'

const restoresPerRound = 3
/** Points have the time of the wall clock, and the history that of the monotonic clock. */
const clockSlackMs = 10

/** The nodes reach the archive through a link, which leads to no directory during an outage. */
export function connectDestination(directory: string, isUp: boolean): string {
  const link = join(directory, 'destination')
  mkdirSync(join(directory, 'archive'), { recursive: true })
  symlinkSync(isUp ? 'archive' : '/dev/null', `${link}.new`)
  renameSync(`${link}.new`, link)
  return link
}

export class Archives {
  readonly contents: BackupContent[] = []
  outages = 0
  readonly #options: BackupsOptions
  readonly #from: string
  #sinceMs = 0

  constructor(options: BackupsOptions) {
    this.#options = options
    this.#from = join(options.cluster.directory, 'archive')
  }

  async during(work: Promise<unknown>): Promise<void> {
    const { cluster, random } = this.#options
    this.#sinceMs = Date.now() + clockSlackMs
    const endsWithin = (ms: number) => Promise.race([work.then(() => true), sleep(ms, false)])
    do {
      connectDestination(cluster.directory, false)
      this.outages++
      await endsWithin(random.integer(1, 1500))
      connectDestination(cluster.directory, true)
    } while (!(await endsWithin(random.integer(1, 3000))))
  }

  /** Call it while the load still runs. */
  async catchUp(): Promise<void> {
    const nowMs = Date.now()
    const describe = async () => (await this.#options.clients[0]!.clusterStatus()).archive
    await until(() => this.#points().some(({ afterMs }) => afterMs > nowMs), describe, 90_000, 100)
  }

  async check(): Promise<void> {
    const { load, random } = this.#options
    const reports = await verifyArchive(this.#from)
    if (reports.length !== 1 || reports[0]!.problems.length > 0)
      throw new Error(`The archive is not one intact timeline: ${JSON.stringify(reports)}`)
    const offsetMs = Date.now() - load.history.now()
    for (const { afterMs, atMs } of random.shuffle(this.#points()).slice(0, restoresPerRound)) {
      const [startMs, endMs] = [afterMs - offsetMs - clockSlackMs, atMs - offsetMs + clockSlackMs]
      const source = { from: this.#from, at: atMs }
      this.contents.push(await withRestored(source, ({ kv }) => readCopy(this.#options, kv, startMs, endMs)))
    }
  }

  /** The points that began during this round. */
  #points(): { afterMs: number; atMs: number }[] {
    const names = readdirSync(this.#from, { recursive: true, encoding: 'utf8' }).sort()
    const points = names.flatMap((name) => parseName(name.slice(name.indexOf('/') + 1)) ?? []).filter(isPoint)
    return points.flatMap(({ atMs, writer, sequence }) => {
      const before = points.findLast((each) => each.writer === writer && each.sequence < sequence)
      return before !== undefined && before.atMs > this.#sinceMs ? [{ afterMs: before.atMs, atMs }] : []
    })
  }
}

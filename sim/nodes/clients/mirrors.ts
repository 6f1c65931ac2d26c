/**
 * Applications that each keep a mirror of the whole store while the faults last. Their reads are compared with the log.
 *
 * - W6: After `sync()`, a mirror has every write that was committed before the call.
 * - W7: A mirror that answers has every write that was committed more than `maxStaleMs` ago.
 * - W8: A mirror shows only values that were written, and no key goes back to an earlier one.
 */
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { QuorateError } from '../../../src/base/errors.js'
import { pause } from '../../../src/base/waiting.js'
import type { Store } from '../../../src/view/store.js'
import type { Mirror } from '../../../src/view/view.js'
import type { ViolationCode } from '../../violation.js'
import type { PlannedMirror } from '../plan.js'
import { describeError } from '../simulated-node.js'
import type { SimulatedProcess } from '../world.js'
import type { WatchersEnvironment } from './watchers.js'

/** For each key, a number of its writes. */
type WriteCounts = Map<string, number>

const latin1 = { encode: fromLatin1, decode: toLatin1 }
const isExpected = (error: unknown) => error instanceof QuorateError && (error.retryable || error.code === 'CLOSED')

export class MirrorReader {
  readonly #environment: WatchersEnvironment
  readonly #plan: PlannedMirror
  /** What was committed at recent times, oldest first. */
  readonly #samples: { readonly atUs: number; readonly counts: WriteCounts }[] = []
  #process: SimulatedProcess | null = null
  #isStopped = false

  constructor(environment: WatchersEnvironment, plan: PlannedMirror) {
    this.#environment = environment
    this.#plan = plan
    environment.world.schedule(plan.atUs, () => this.#poll())
  }

  stop(): void {
    this.#isStopped = true
  }

  /** Takes a sample, and opens a mirror if the node is up and has none. */
  #poll(): void {
    if (this.#isStopped) return
    const { world, home } = this.#environment
    if (this.#samples.push({ atUs: world.nowUs, counts: this.#committed() }) > 16) this.#samples.shift()
    const { process, node, state } = home(this.#plan.client)
    if (process !== null && node !== null && state === 'up' && process !== this.#process) {
      this.#process = process
      process.complete(0, () => void this.#run(process, node.kv))
    }
    world.schedule(this.#plan.maxStaleMs * 250, () => this.#poll())
  }

  #committed(): WriteCounts {
    return new Map([...this.#environment.checker.writes].map(([key, writes]) => [key, writes.length]))
  }

  async #run(process: SimulatedProcess, kv: Store): Promise<void> {
    const { maxStaleMs } = this.#plan
    const { world, checker } = this.#environment
    const seen: WriteCounts = new Map()
    const repeat = async (intervalMs: number, step: () => unknown) => {
      for (; !this.#isStopped; await pause(process, intervalMs * 2 * process.random())) await this.#tolerating(step)
    }
    await this.#tolerating(async () => {
      await using mirror = await kv.view('', latin1).mirror({ maxStaleMs, timeoutMs: 20 * maxStaleMs })
      const read = () => {
        const boundUs = world.nowUs - (1000 * maxStaleMs) / process.clockRate
        this.#check(mirror, seen, 'W7', this.#samples.findLast(({ atUs }) => atUs < boundUs)?.counts)
        checker.reach('mirror-read')
      }
      const sync = async () => {
        const before = this.#committed()
        await mirror.sync({ timeoutMs: 4 * maxStaleMs })
        this.#check(mirror, seen, 'W6', before)
        checker.reach('mirror-synced')
      }
      await Promise.all([repeat(maxStaleMs / 5, read), repeat(maxStaleMs / 2, sync)])
    })
    if (this.#process === process) this.#process = null
  }

  async #tolerating(step: () => unknown): Promise<void> {
    try {
      await step()
    } catch (error) {
      if (!isExpected(error)) this.#environment.violation('exception', `A mirror failed with ${describeError(error)}`)
      else if ((error as QuorateError).code === 'MIRROR_STALE') this.#environment.checker.reach('mirror-stale')
    }
  }

  /** `seen` has the fewest writes that explain the earlier reads, because a value may be written several times. */
  #check(mirror: Mirror<string>, seen: WriteCounts, invariant: ViolationCode, required?: WriteCounts): void {
    const { checker, violation } = this.#environment
    for (const [key, writes] of checker.writes) {
      // Keys that are not text have no name of their own in a view.
      if (/[^ -~]/.test(key)) continue
      const value = mirror.get(key) ?? null
      const values = [null, ...writes.map((write) => write.value)]
      const description = `The mirror of client ${this.#plan.client} shows ${JSON.stringify(value)} for ${key}`
      const count = values.indexOf(value, seen.get(key))
      if (count < 0) return violation('W8', `${description}, after it has shown write ${seen.get(key) ?? 0}`)
      if (!values.includes(value, required?.get(key)))
        return violation(invariant, `${description}, which is write ${count}, but must have ${required!.get(key)}`)
      seen.set(key, count)
    }
  }
}

/**
 * QueueLog follows the keys of the queue through the commit order, and tells the checks what each commit has done to
 * its jobs. It also knows how old the settings may be on which a process has based a step.
 *
 * - Q13: A worker chooses no job while all settings that it may have are paused.
 *
 * Invariant: a process may use the settings of the last `settleUs`, and those of a read that has lasted into that time.
 * A write that it has prepared with them may be committed at any later time.
 */
import { JobFinder } from '../../../src/queue/finder.js'
import { GroupChange } from '../../../src/queue/groups/group-change.js'
import type { QueueConfiguration } from '../../../src/queue/limits/types.js'
import type { JobRecord } from '../../../src/queue/records.js'
import { KvStore } from '../../../src/view/kv-store.js'
import type { ViolationCode } from '../../violation.js'
import type { Seams } from '../seams.js'
import type { SimulatedProcess, World } from '../world.js'
import type { NodeInvariants } from './checker.js'
import type { Writes } from './commit-order.js'
import type { Effect } from './effects.js'
import { attemptName, jobName } from './job-ledger.js'
import { groupOfId, keyOfJob, type ParsedJobKey, parseJobKey, queuePrefix, settingsPrefix } from './queue-keys.js'

export interface QueueCheckEnvironment {
  readonly world: World
  readonly checker: NodeInvariants
  violation(invariant: ViolationCode, message: string): void
}

/** When a worker has first chosen a job, and since when the settings that it had may have been outdated. */
export interface Choice {
  readonly chosenUs: number
  readonly sinceUs: number
}

export interface LoggedJob extends ParsedJobKey {
  readonly key: string
  readonly name: string
  readonly group: string | undefined
  readonly record: JobRecord<number>
  /** Set if the last write of the job was a claim. */
  readonly claim: (Choice & { readonly attempt: string }) | undefined
}

export interface Transition {
  readonly before: LoggedJob | undefined
  readonly after: LoggedJob | undefined
}

export interface QueueCommit {
  readonly writes: Writes
  readonly transitions: readonly Transition[]
  /** The jobs that are new, and not retried dead letters. */
  readonly added: readonly LoggedJob[]
}

/** This is how long `configure` waits after its commit. */
const settleUs = 112_000

export class QueueLog {
  /** By stored id. */
  readonly jobs = new Map<string, LoggedJob>()
  /** By the name of the attempt. */
  readonly claims = new Map<string, Choice>()
  /** The attempts that a client has cancelled, replaced or interrupted. */
  readonly stopped = new Set<string>()
  readonly #environment: QueueCheckEnvironment
  readonly #values = new Map<string, string>()
  readonly #settings: { readonly fromUs: number; readonly settings: QueueConfiguration }[] = []
  readonly #reads = new Map<SimulatedProcess | null, { readonly startUs: number; endUs: number }[]>()
  /** By the key of the job, since that key was written. */
  readonly #choices = new Map<string, Choice>()
  /** For each write that a step of a group has prepared, the earliest time whose settings it may have used. */
  readonly #bases = new Map<string, number>()
  readonly #listeners: ((commit: QueueCommit) => void)[] = []

  constructor(environment: QueueCheckEnvironment, seams: Seams) {
    this.#environment = environment
    this.#settings.push({ fromUs: Number.NEGATIVE_INFINITY, settings: {} })
    environment.checker.commitOrder.onChange((writes, effects) => this.#onChange(writes, effects))
    this.#observeReads(seams)
    this.#observeChoices(seams)
    this.#observeSteps(seams)
  }

  onCommit(listener: (commit: QueueCommit) => void): void {
    this.#listeners.push(listener)
  }

  /** Returns the current value of a key of the queue. */
  get<Value>(key: string): Value | undefined {
    const value = this.#values.get(key)
    return value === undefined ? undefined : (JSON.parse(value) as Value)
  }

  keys(prefix: string): string[] {
    return [...this.#values.keys()].filter((key) => key.startsWith(prefix))
  }

  /** Returns all settings that the queue has had between two times. */
  settingsSince(sinceUs: number, untilUs = this.#environment.world.nowUs): QueueConfiguration[] {
    const first = this.#settings.findLastIndex(({ fromUs }) => fromUs < sinceUs)
    const later = this.#settings.slice(Math.max(first, 0))
    return later.filter(({ fromUs }) => fromUs <= untilUs).map(({ settings }) => settings)
  }

  /** Returns the earliest time whose settings the steps of a commit may have used. */
  basisOf(writes: Writes): number {
    return Math.max(0, ...[...writes].map(([key, value]) => this.#bases.get(`${key} ${value}`) ?? 0))
  }

  /** The earliest time whose settings the current process may use. */
  get #horizonUs(): number {
    const { current, nowUs } = this.#environment.world
    const reads = (this.#reads.get(current) ?? []).filter(({ endUs }) => endUs >= nowUs - settleUs)
    this.#reads.set(current, reads)
    return Math.min(nowUs - settleUs, ...reads.map(({ startUs }) => startUs))
  }

  #observeReads(seams: Seams): void {
    const { world } = this.#environment
    const reads = this.#reads
    seams.replace(KvStore, 'get', (get) => {
      return function (key, options) {
        const reading = get.call(this, key, options)
        if (typeof key !== 'string' || !key.startsWith(settingsPrefix)) return reading
        const read = { startUs: world.nowUs, endUs: Number.POSITIVE_INFINITY }
        reads.set(world.current, [...(reads.get(world.current) ?? []), read])
        const end = () => (read.endUs = world.nowUs)
        reading.then(end, end)
        return reading
      }
    })
  }

  #observeChoices(seams: Seams): void {
    const { world, violation } = this.#environment
    const onChosen = (key: string) => {
      const choice = { chosenUs: world.nowUs, sinceUs: this.#horizonUs }
      if (this.settingsSince(choice.sinceUs).every(({ paused }) => paused))
        violation('Q13', `A worker on ${world.current?.name} chooses ${key}, although the queue is paused`)
      const first = this.#choices.get(key) ?? choice
      this.#choices.set(key, { chosenUs: first.chosenUs, sinceUs: Math.min(first.sinceUs, choice.sinceUs) })
    }
    seams.replace(JobFinder, 'next', (next) => {
      return function () {
        const candidate = next.call(this)
        if (candidate !== undefined && world.current?.alive) onChosen(candidate.key)
        return candidate
      }
    })
  }

  #observeSteps(seams: Seams): void {
    const bases = this.#bases
    const sinceUs = new WeakMap<object, number>()
    seams.replace({ prototype: GroupChange }, 'load', (load) => (context, readAhead, access, group) => {
      sinceUs.set(access, Math.min(sinceUs.get(access) ?? Number.POSITIVE_INFINITY, this.#horizonUs))
      return load.call(GroupChange, context, readAhead, access, group)
    })
    seams.replace(GroupChange, 'finish', (finish) => {
      return function () {
        const finishing = finish.call(this)
        const note = (writes: Awaited<typeof finishing>) => {
          for (const write of writes) {
            const name = 'put' in write ? `${write.put} ${Buffer.from(write.value)}` : `${write.delete} null`
            bases.set(name, Math.min(bases.get(name) ?? Number.POSITIVE_INFINITY, sinceUs.get(this.access)!))
          }
        }
        finishing.then(note, () => {})
        return finishing
      }
    })
  }

  #onChange(writes: Writes, effects: readonly Effect[]): void {
    const written = new Map<string, LoggedJob | undefined>()
    for (const [key, value] of writes) {
      if (!key.startsWith(queuePrefix)) continue
      if (value === null) this.#values.delete(key)
      else this.#values.set(key, value)
      if (key === `${settingsPrefix}{0}`)
        this.#settings.push({ fromUs: this.#environment.world.nowUs, settings: this.get(key) ?? {} })
      const parsed = parseJobKey(key)
      if (parsed === undefined) continue
      if (value !== null) written.set(parsed.id, this.#jobOf(key, parsed, writes, effects))
      else if (!written.has(parsed.id) && this.jobs.get(parsed.id)?.key === key) written.set(parsed.id, undefined)
      this.#choices.delete(key)
    }
    const transitions = [...written].map(([id, after]) => {
      const before = this.jobs.get(id)
      if (before?.claim && writes.get(keyOfJob('cancelled', id))) this.stopped.add(before.claim.attempt)
      if (after === undefined) this.jobs.delete(id)
      else this.jobs.set(id, after)
      return { before, after }
    })
    const added = transitions.flatMap(({ before, after }) =>
      after && after.name !== before?.name && !writes.has(keyOfJob('failed', after.id)) ? [after] : [],
    )
    for (const listener of this.#listeners) listener({ writes, transitions, added })
  }

  #jobOf(key: string, parsed: ParsedJobKey, writes: Writes, effects: readonly Effect[]): LoggedJob {
    const record = this.get<JobRecord<number>>(key)!
    const name = jobName(record)
    const job = { ...parsed, key, name, group: groupOfId(parsed.id), record, claim: undefined }
    if (!writes.get(keyOfJob('taken', parsed.id))) return job
    const attempt = attemptName(name, record.attempts, effects.find((effect) => effect.key === key)!.revision)
    const choice = this.#choices.get(key) ?? { chosenUs: 0, sinceUs: 0 }
    this.claims.set(attempt, choice)
    return { ...job, claim: { ...choice, attempt } }
  }
}

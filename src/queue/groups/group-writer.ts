/**
 * GroupWriter commits the steps that change a job group: additions, outcomes, cancellations and settings. The steps of
 * one process take turns, and those that wait for the same turn share one write.
 *
 * Invariants:
 * 1. Steps take effect in the order of their calls, also in a transaction, and also if the caller does not await them.
 * 2. A step has the result that it would have had alone. It may run again, and must not change the group if it throws.
 * 3. A write has at most one step of each job, because a step does not see the writes of the others.
 */

import { InvalidArgumentError, NoSpaceError } from '../../base/errors.js'
import { type Edit, type EditOptions, JobEditor } from '../edits.js'
import { idPrefixOf } from '../ids.js'
import { GroupChange, type GroupContext } from './group-change.js'
import { ReadAhead } from './read-ahead.js'

export type Step<Result> = (change: GroupChange) => Promise<Result> | Result

export interface StepOptions extends EditOptions {
  /** The only job that the step changes, and the size of what it writes. Without this, it has a write of its own. */
  readonly sharing?: { readonly id: string; readonly bytes: number }
}

export interface Committed<Result> {
  readonly result: Result
  /** The revision of the write. It is 0 in a transaction, and if nothing was written. */
  readonly revision: number
  /** Whether another write would give more jobs a place. */
  readonly isUnfinished: boolean
}

interface Member {
  readonly step: Step<unknown>
  outcome?: Committed<unknown> | { readonly error: unknown }
}

interface Batch {
  /** By the id of the job. */
  readonly members: Map<string | undefined, Member>
  bytes: number
  done?: Promise<void>
}

const maxBatchSteps = 256
const maxBatchBytes = 256 * 1024

export class GroupWriter {
  readonly #context: GroupContext
  readonly #editor: JobEditor
  readonly #readAhead: ReadAhead
  /** For each group, the batch that further steps may join. The queue objects of a store share it. */
  readonly #open: Map<string, Batch>

  constructor(context: GroupContext) {
    this.#context = context
    this.#readAhead = new ReadAhead(context.runtime)
    this.#editor = new JobEditor(context.records, context.runtime)
    this.#open = context.records.kv.context.caches.of('open group batches', () => new Map())
  }

  async run<Result>(group: string, options: StepOptions, step: Step<Result>): Promise<Committed<Result>> {
    const member: Member = { step }
    if (options.transaction === undefined) await this.#join(group, options, member)
    else
      await this.#editor.edit(
        turnOf(group),
        'change',
        options,
        this.#editOf(group, () => [member]),
      )
    if ('error' in member.outcome!) throw member.outcome.error
    return member.outcome as Committed<Result>
  }

  #join(group: string, options: StepOptions, member: Member): Promise<void> {
    const { sharing, signal, timeoutMs, fence } = options
    const name = this.#context.records.prefix + group
    const canShare = sharing !== undefined && (signal ?? timeoutMs ?? fence) === undefined
    const open = this.#open.get(name)
    if (canShare && open !== undefined && fits(open, sharing)) {
      open.members.set(sharing.id, member)
      open.bytes += sharing.bytes
      return open.done!
    }
    const batch: Batch = { members: new Map([[sharing?.id, member]]), bytes: sharing?.bytes ?? 0 }
    if (canShare) this.#open.set(name, batch)
    else this.#open.delete(name)
    const close = () => {
      if (this.#open.get(name) === batch) this.#open.delete(name)
      return [...batch.members.values()]
    }
    const commit = () => this.#commit(group, options, close)
    batch.done = this.#editor.inTurn(turnOf(group), 'exclusive', options, commit).finally(close)
    return batch.done
  }

  async #commit(group: string, options: StepOptions, close: () => Member[]): Promise<void> {
    try {
      const revision = await this.#editor.repeat(options, this.#editOf(group, close))
      if (typeof revision === 'number') for (const member of close()) member.outcome = { ...member.outcome!, revision }
    } catch (error) {
      const members = close()
      // One of the steps, or their sum, exceeds a limit of the store or its disk space.
      if (members.length === 1 || !(error instanceof InvalidArgumentError || error instanceof NoSpaceError)) throw error
      for (const member of members)
        await this.#commit(group, options, () => [member]).catch((own: unknown) => {
          member.outcome = { error: own }
        })
    }
  }

  /** Steps can join until the group has been read. */
  #editOf(group: string, close: () => Member[]): Edit {
    return async (access) => {
      const change = await GroupChange.load(this.#context, this.#readAhead, access, group)
      const members = close()
      const results = new Map<Member, unknown>()
      for (const member of members)
        try {
          results.set(member, await member.step(change))
        } catch (error) {
          member.outcome = { error }
        }
      const writes = await change.finish()
      for (const [member, result] of results)
        member.outcome = { result, revision: 0, isUnfinished: change.isUnfinished }
      return writes.length === 0 ? null : writes
    }
  }
}

function fits({ members, bytes }: Batch, sharing: NonNullable<StepOptions['sharing']>): boolean {
  return members.size < maxBatchSteps && !members.has(sharing.id) && bytes + sharing.bytes <= maxBatchBytes
}

/** The name under which a group takes turns. It has the form of an id of the group's jobs, but no job can have it. */
const turnOf = (group: string): string => `${idPrefixOf(group)}{`

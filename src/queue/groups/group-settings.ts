/**
 * Changes the settings of job groups, and applies them to the jobs that are already waiting.
 *
 * Invariant: the settings are stored first. If a call fails afterwards, each group catches up when its next job is
 * added or ends, or when the call is repeated.
 */

import { asBuffer } from '../../base/bytes.js'
import type { WaitOptions } from '../../kv/kv.js'
import { partitionOf } from '../../kv/partitions.js'
import { tagOfString } from '../../protocol/keys/sharding.js'
import { dueNow } from '../due.js'
import { moveOf } from '../edits.js'
import { groupOf, idPrefixOf } from '../ids.js'
import { applyChanges } from '../limits/changes.js'
import type { ConfigureOptions, GroupLimits } from '../limits/types.js'
import type { GroupContext, GroupState } from './group-change.js'
import type { GroupWriter, Step } from './group-writer.js'

const maxParallelSteps = 64

export class GroupSettings {
  readonly #context: GroupContext
  readonly #writer: GroupWriter

  constructor(context: GroupContext, writer: GroupWriter) {
    this.#context = context
    this.#writer = writer
  }

  /** Changes the overrides of one group. */
  async configure(group: string, changes: ConfigureOptions): Promise<void> {
    const options = { signal: changes.signal, timeoutMs: changes.timeoutMs }
    await this.#fill(group, options, (change) => {
      change.limits = applyChanges(change.limits, changes)
    })
    if (changes.rate !== undefined) await this.#wakeThrottled(group, options)
  }

  /** Replaces all overrides of one group. */
  replace(
    group: string,
    { paused = null, concurrency = null, rate = null }: Pick<ConfigureOptions, 'paused' | 'concurrency' | 'rate'>,
  ): Promise<void> {
    return this.configure(group, { paused, concurrency, rate })
  }

  /** Applies new defaults to all groups. */
  async applyDefaults(before: GroupLimits, after: GroupLimits, options: WaitOptions): Promise<void> {
    const { records } = this.#context
    const { concurrency = 1 } = after
    // No group with a backlog has fewer places than one.
    if (concurrency > 1)
      await forEach(records.json.scan({ ...options, prefix: records.statePrefix }), async ({ key, value }) => {
        const { first, next, admitted } = value as GroupState
        if (first < next && admitted < concurrency) await this.#fill(tagOfString(key)!, options, () => {})
      })
    if (JSON.stringify(before.rate) !== JSON.stringify(after.rate)) await this.#wakeThrottled(undefined, options)
  }

  /** Runs a step, and then gives out all free places. */
  async #fill(group: string, options: WaitOptions, step: Step<void>): Promise<void> {
    let committed = await this.#writer.run(group, options, step)
    while (committed.isUnfinished) committed = await this.#writer.run(group, options, () => {})
  }

  /** Makes the jobs due that an earlier rate has delayed, in one group or in all. Their claims apply the new rate. */
  async #wakeThrottled(only: string | undefined, options: WaitOptions): Promise<void> {
    const { records } = this.#context
    const source = only === undefined ? records.kv : partitionOf(records.kv, idPrefixOf(only))
    await forEach(source.scan({ ...options, ...records.throttledRange, keysOnly: true }), async ({ key, version }) => {
      const job = records.parse(asBuffer(key).toString())!
      const group = groupOf(job.id)!
      if (version > 1 || (only ?? group) !== group) return
      await this.#writer.run(group, options, async (change) => {
        const entry = await change.access.read(job.key)
        if (entry?.version !== 1) return
        change.write(moveOf(records, { job, record: records.decode(entry), entry }, dueNow(records.clock)))
      })
    })
  }
}

async function forEach<Item>(items: AsyncIterable<Item>, work: (item: Item) => Promise<void>): Promise<void> {
  const pending: Item[] = []
  const flush = () => Promise.all(pending.splice(0).map(work))
  for await (const item of items) if (pending.push(item) === maxParallelSteps) await flush()
  await flush()
}

/**
 * JobChanges cancels, moves and retries jobs by their stored ids.
 *
 * Invariant: the change of a job that has a group is a step of that group, so that it passes on or takes a place.
 */

import { InvalidArgumentError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import type { BatchOperation } from '../kv/kv.js'
import type { Access } from './access.js'
import { type Due, timed } from './due.js'
import { type EditOptions, JobEditor, moveOf, removalOf, stopOf } from './edits.js'
import { describeJob } from './errors.js'
import type { GroupChange } from './groups/group-change.js'
import type { GroupWriter } from './groups/group-writer.js'
import { groupOf, publicIdOf } from './ids.js'
import { claimOf, locate, type Queued } from './inspection.js'
import { excuse } from './outcomes.js'
import type { JobRecord, QueueRecords } from './records.js'

type Writes = readonly BatchOperation[] | null
/** Like `Edit`. It also gets the change of the job's group, if the job has one. */
type Change = (access: Access, group?: GroupChange) => Promise<Writes>

export class JobChanges {
  readonly #records: QueueRecords
  readonly #editor: JobEditor
  readonly #groups: GroupWriter
  readonly #leaseMs: number

  constructor(records: QueueRecords, runtime: Runtime, groups: GroupWriter, leaseMs: number) {
    this.#records = records
    this.#editor = new JobEditor(records, runtime)
    this.#groups = groups
    this.#leaseMs = leaseMs
  }

  cancel(id: string, options: EditOptions): Promise<boolean> {
    return this.#change(id, options, async (access, group) => {
      const queued = await this.#findQueued(id, access)
      if (queued === undefined) return null
      await this.#holdGroup(queued, group)
      group?.leave(queued.job, queued.record)
      return removalOf(this.#records, id, queued)
    })
  }

  reschedule(id: string, due: Due, options: EditOptions): Promise<boolean> {
    const records = this.#records
    return this.#change(id, options, async (access) => {
      const queued = await this.#findQueued(id, access)
      if (queued === undefined || (await claimOf(records, queued, access.read))) return null
      if (queued.job.kind === 'backlog') throw this.#outOfOrder(id, 'waits for earlier jobs of its group')
      return moveOf(records, queued, due)
    })
  }

  retry(id: string, due: Due, options: EditOptions & { readonly interrupt?: boolean | undefined }): Promise<boolean> {
    const records = this.#records
    return this.#change(id, options, async (access, group) => {
      const key = records.failedKey(id)
      const letter = await access.read(key)
      if (letter === undefined) return options.interrupt ? this.#interrupt(id, due, access, group) : null
      const { data, tracking, retries, occurrence, trace } = records.decode(letter)
      const record: JobRecord = { data, attempts: 0, tracking, retries, occurrence, trace }
      if (group === undefined) return [{ delete: key }, ...records.enqueue(id, due, record)]
      if (due.rank === timed) throw this.#outOfOrder(id, 'goes to the end of its group')
      group.append(id, records.json.encode(record))
      return [{ delete: key }]
    })
  }

  async #interrupt(id: string, due: Due, access: Access, group: GroupChange | undefined): Promise<Writes> {
    const records = this.#records
    const queued = await this.#findQueued(id, access)
    if (queued === undefined || !(await claimOf(records, queued, access.read))) return null
    const puts = records.enqueue(id, due, excuse(queued.record))
    await this.#holdGroup(queued, group)
    return [{ delete: queued.job.key }, ...stopOf(records, queued), ...puts]
  }

  async #holdGroup({ job, entry }: Queued, group: GroupChange | undefined): Promise<void> {
    if (group !== undefined && this.#records.isStarted(entry))
      await group.holds.add(job.id, entry.revision, this.#leaseMs)
  }

  async #findQueued(id: string, { options, read }: Access): Promise<Queued | undefined> {
    const location = await locate(this.#records, id, options, read)
    return location !== undefined && 'job' in location ? location : undefined
  }

  #outOfOrder(id: string, reason: string): InvalidArgumentError {
    return new InvalidArgumentError(
      `${describeJob(this.#records.name, publicIdOf(id))} ${reason}, so it cannot get a due time of its own`,
    )
  }

  /** Resolves to whether the job has changed. */
  async #change(id: string, options: EditOptions, change: Change): Promise<boolean> {
    const group = groupOf(id)
    if (group === undefined) return this.#editor.edit(id, 'change', options, change)
    const { result } = await this.#groups.run(group, options, async (groupChange) => {
      const writes = await change(groupChange.access, groupChange)
      groupChange.write(writes ?? [])
      return writes !== null
    })
    return result
  }
}

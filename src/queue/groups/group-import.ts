/**
 * GroupImport writes the exported keys of job groups. Copying them would corrupt a group that has jobs or workers,
 * because its state counts its other keys. The jobs are therefore added again, behind those that the group has.
 *
 * Invariants:
 * 1. The stages keep the order of a group, if the keys of each stage are written in key order.
 * 2. A job whose id is in use is skipped, so an import can be repeated.
 */

import { isUtf8 } from 'node:buffer'
import { asBuffer, toLatin1 } from '../../base/bytes.js'
import { tagOfString } from '../../protocol/keys/sharding.js'
import type { Store } from '../../view/store.js'
import { timed } from '../due.js'
import { groupOf } from '../ids.js'
import { locate } from '../inspection.js'
import { StoredConfiguration } from '../limits/configuration.js'
import { QueueRecords, queuesPrefix } from '../records.js'
import { GroupSettings } from './group-settings.js'
import { GroupWriter } from './group-writer.js'

interface Entry {
  readonly key: Uint8Array
  readonly value: Uint8Array
}

/** They follow all other keys, in this order. */
export const groupStages = ['limits', 'work', 'backlog'] as const
export type GroupStage = (typeof groupStages)[number]

/** Returns the stage in which a key is written, null if it is written as it is, and 'derived' if it is left out. */
export function stageOf({ key, value }: Entry): GroupStage | 'derived' | null {
  const kind = /^queues\/[^/{}]+\/grouped\/(limits|work|backlog|state|status)\/[^{]*\{[^{}]+\}/.exec(toLatin1(key))?.[1]
  if (kind === undefined || !isUtf8(key)) return null
  if (kind === 'status') return toLatin1(value).startsWith('{"key":') ? 'derived' : null
  return kind === 'state' ? 'derived' : (kind as GroupStage)
}

export class GroupImport {
  readonly #kv: Store
  readonly #queues = new Map<string, { records: QueueRecords; writer: GroupWriter; settings: GroupSettings }>()

  constructor(kv: Store) {
    this.#kv = kv
  }

  /** Writes a key of one of the stages. */
  async write(entry: Entry): Promise<void> {
    const key = asBuffer(entry.key).toString()
    const { records, writer, settings } = this.#open(
      key.slice(queuesPrefix.length, key.indexOf('/', queuesPrefix.length)),
    )
    // This refuses a value that is not JSON, with the name of its key.
    const value = records.decode<object>({ ...entry, version: 0, revision: 0 })
    const job = records.parse(key)
    if (job === undefined) return settings.replace(tagOfString(key)!, value)
    const { id } = job
    const encoded = records.json.encode(value)
    await writer.run(groupOf(id)!, { sharing: { id, bytes: encoded.length } }, async (change) => {
      const { access } = change
      const isNew = await access.holds([{ key: records.statusKey(id) }, { key: records.failedKey(id) }])
      if (!isNew && (await locate(records, id, access.options, access.read)) !== undefined) return
      change.append(id, encoded, job.rank === timed && job.maxWaitMs === undefined ? job : undefined)
    })
  }

  #open(name: string) {
    return this.#queues.getOrInsertComputed(name, () => {
      const [records, runtime] = [new QueueRecords(this.#kv, name), this.#kv.context.runtime]
      const context = { records, runtime, configuration: new StoredConfiguration(records, runtime) }
      const writer = new GroupWriter(context)
      return { records, writer, settings: new GroupSettings(context, writer) }
    })
  }
}

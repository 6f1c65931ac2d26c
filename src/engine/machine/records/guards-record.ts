/** GuardsRecord stores one bucket of a group's index guards (../guards.ts). */
import type { Reader, Writer } from '../../../base/codec.js'
import { readList, writeName } from '../../../protocol/entries/commit-step.js'
import type { IndexGuard } from '../../../protocol/keys/index-guards.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export interface StoredGuard extends IndexGuard {
  /** The shard of a view whose prefix has a tag. The guard leaves the group with it. */
  readonly shard: number | undefined
}

export class GuardsRecord implements StateRecord {
  readonly guards: readonly StoredGuard[]
  readonly sizeBytes: number

  constructor(guards: readonly StoredGuard[]) {
    this.guards = guards
    this.sizeBytes = guards.reduce((sum, { prefix }) => sum + prefix.length + 16, 16)
  }

  static decode(reader: Reader): GuardsRecord {
    const guards = readList(reader, 4, () => {
      const [prefix, revision, shardNumber] = [reader.latin1(), reader.varint(), reader.varint()]
      return { prefix, revision, shard: shardNumber === 0 ? undefined : shardNumber - 1 }
    })
    reader.end()
    return new GuardsRecord(guards)
  }

  encode(writer: Writer): void {
    writer.varint(this.guards.length)
    for (const { prefix, revision, shard = -1 } of this.guards)
      writeName(writer, prefix)
        .varint(revision)
        .varint(shard + 1)
  }
}

/** Injected bugs in the recognition of old copies of data directories. */
import { OldCopyWatch } from '../../../src/cluster/identity/old-copy-watch.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { Host } from '../../../src/engine/host.js'
import { Incarnations } from '../../../src/engine/incarnations.js'
import {
  decodeLineage,
  encodeLineage,
  type LineageRecord,
  lineageKey,
  OwnLineage,
} from '../../../src/engine/old-copies/own-lineage.js'
import { PeerStamps } from '../../../src/engine/old-copies/peer-stamps.js'
import type { Seams } from '../seams.js'
import type { NodeMutation } from './mutation.js'

function misstoreLineage(seams: Seams, modify: (record: LineageRecord) => LineageRecord): void {
  seams.replace(DataDirectory, 'storeRecord', (storeRecord) => {
    return function (key, value) {
      return storeRecord.call(this, key, key === lineageKey ? encodeLineage(modify(decodeLineage(value))) : value)
    }
  })
}

export const copyMutations: readonly NodeMutation[] = [
  {
    name: 'stamp-ahead-of-the-disk',
    violates: ['O1'],
    plan: 'reverts',
    description: 'A stamp includes a write that is not durable',
    inject: (seams) =>
      seams.replace(OwnLineage, 'stamp', (stamp) => {
        return function () {
          const issued = stamp.call(this)
          return issued.run === 0 ? issued : { ...issued, position: issued.position + 1 }
        }
      }),
  },
  {
    name: 'generation-not-stored',
    violates: ['O1'],
    plan: 'reverts',
    description: 'An old copy is suspected again after each restart',
    inject: (seams) => misstoreLineage(seams, (record) => ({ ...record, generation: 0 })),
  },
  {
    name: 'peer-stamps-not-stored',
    violates: ['O2', 'R7'],
    plan: 'reverts',
    description: 'A power failure erases what the other nodes knew of a directory (d20)',
    inject: (seams) => seams.replace(PeerStamps, 'store', () => async () => {}),
  },
  {
    name: 'hold-not-stored',
    violates: ['O2', 'R7'],
    plan: 'reverts',
    description: 'The replicas of a recognized old copy vote after a restart (d20)',
    inject: (seams) => misstoreLineage(seams, (record) => ({ ...record, held: [] })),
  },
  {
    name: 'followers-exchange-no-stamps',
    violates: ['O2', 'R7'],
    plan: 'reverts',
    description: 'Stamps travel only with Raft messages, so a follower knows nothing of another (d20)',
    inject: (seams) => seams.replace(Host, 'requestStamps', () => () => {}),
  },
  {
    name: 'old-copy-deleted-at-once',
    violates: ['O3'],
    plan: 'reverts',
    description: 'An old copy destroys its replicas instead of holding them',
    inject: (seams) =>
      seams.replace(Incarnations, 'restart', () => {
        return function (group) {
          this.destroy(group, this.incarnationOf(group)!).catch(() => {})
        }
      }),
  },
  {
    name: 'old-copy-never-refilled',
    violates: ['O4'],
    plan: 'reverts',
    description: 'An old copy holds its replicas although their groups are healthy',
    inject: (seams) => seams.replace(OldCopyWatch, 'isDispensable', () => async () => false),
  },
]

/**
 * Importing this module plants a bug in the engine of the current thread: once the key `trigger` has been written, the
 * next flush resets the revision of its shard.
 */
import { Seams } from '../../../sim/nodes/seams.js'
import { ShardStates } from '../../../src/engine/machine/shard-states.js'
import { Values } from '../../../src/engine/machine/values.js'

const seams = new Seams()
let triggeredShard: number | undefined

seams.replace(Values, 'put', (put) => {
  return function (shard, slot, record) {
    if (slot.key.endsWith('trigger')) triggeredShard = shard
    put.call(this, shard, slot, record)
  }
})

seams.replace(ShardStates, 'save', (save) => {
  return function () {
    if (triggeredShard !== undefined) this.get(triggeredShard).revision = 0
    save.call(this)
  }
})

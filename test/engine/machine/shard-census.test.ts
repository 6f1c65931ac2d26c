/** Tests that counting a shard's keys raises no false alarm while the shard is being written. */
import { CommandType } from '../../../src/protocol/entries/command.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed } from '../../support/seed.js'
import { encodeCommands, shardOfKey, withMachine } from '../support/machine-fixture.js'

describe('ShardCensus', () => {
  it('agrees with the size while keys are created and deleted on both sides of its cursor', () =>
    withMachine(async (fixture) => {
      const random = new SeededRandom(newSeed())
      const shard = shardOfKey('{a}')
      let sequence = 0
      const write = (count: number) => {
        const commands = Array.from({ length: count }, () => {
          const key = Buffer.from(`{a}${random.integer(0, 3000)}`)
          const change =
            random.integer(0, 2) === 0
              ? { type: CommandType.delete }
              : { type: CommandType.put, value: Buffer.from('v') }
          return { ...change, key, shard, sequence: ++sequence }
        })
        fixture.apply(encodeCommands(1, sequence - count + 1, commands))
      }
      for (let round = 0; round < 40; round++) write(100)
      await fixture.restart()
      for (let round = 0; round < 20; round++) {
        // The write after `pace` comes between two pages, and the deferred one while a page is being read.
        const pace = async () => {
          write(20)
          setImmediate(() => write(20))
        }
        const census = fixture.machine.census.verify(shard, { readsValues: true, pace })
        write(20)
        await census
      }
      await new Promise(setImmediate)
    }))
})

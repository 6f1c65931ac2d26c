/** Tests compactions of a key whose versions lie in neighboring tables (native/patches/15-boundary-tables.patch). */
import { randomBytes } from 'node:crypto'
import { expect } from 'chai'
import { Level } from '../../../../src/engine/storage/leveldb/level.js'
import { withTempDirectory } from '../../../support/directories.js'
import { requireOwnBuild } from '../../../support/leveldb-build.js'

const tableBytes = 1024 * 1024
const first = Buffer.from('a')
const last = Buffer.from('z')
/** A record with this much in its key or its value ends its table. */
const large = randomBytes(tableBytes)

function write(level: Level, name: Buffer, value: Buffer | undefined): Promise<void> {
  const batch = level.batch()
  if (value === undefined) batch.del(name)
  else batch.put(name, value)
  return batch.write({ sync: false })
}

describe('a key whose versions an iterator has kept in two tables', () => {
  before(function () {
    requireOwnBuild(this)
  })

  for (const [outcome, key, latest, lastCompacted] of [
    ['keeps its latest value when the first table moves down a level', Buffer.from('k'), large, first],
    [
      'stays deleted when another table is merged into the first',
      Buffer.concat([Buffer.from('k'), large]),
      undefined,
      last,
    ],
  ] as const)
    it(outcome, () =>
      withTempDirectory(async (location) => {
        const level = await Level.open(location, { cacheSize: 0, writeBufferSize: 2 ** 26, maxFileSize: tableBytes })
        try {
          // Level 2 gets two tables and level 1 gets one, so the next table has to be merged on its way down.
          for (const name of [first, last, first]) {
            await write(level, name, name)
            await level.compactRange(Buffer.of(), Buffer.of())
          }
          for (const name of [first, key, last]) await write(level, name, Buffer.from('old'))
          const iterator = level.iterator({ highWaterMarkBytes: 0 })
          await write(level, key, latest)
          await level.compactRange(first, lastCompacted)
          iterator.close()
          await write(level, first, first)
          await level.compactRange(first, first)
          expect(level.getSync(key)?.length).to.equal(latest?.length)
        } finally {
          await level.close()
        }
      }),
    )
})

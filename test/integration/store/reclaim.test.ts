/**
 * Tests that stores free the space of deleted data by themselves. They are restarted after the deletes, which also
 * spares the tests the wait for a quiet period.
 */
import { randomBytes } from 'node:crypto'
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { ballastName } from '../../../src/base/owned-paths.js'
import { openLocal, openNode, type Store } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { usualThreadMode } from '../../support/thread-mode.js'

const value = randomBytes(10_000)

function bytesIn(directory: string): number {
  const sizeOf = (name: string) => statSync(join(directory, name), { throwIfNoEntry: false })?.size ?? 0
  const names = readdirSync(directory).filter((name) => name !== ballastName)
  return names.reduce((sum, name) => sum + sizeOf(name), 0)
}

const kinds = [
  { kind: 'a local store', database: 'local', open: (location: string) => openLocal({ location }) },
  {
    kind: 'a member',
    database: 'state',
    open: (location: string) =>
      openNode({ id: 'a', location, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true, ...usualThreadMode }),
  },
]

describe('the space of deleted data', () => {
  for (const { kind, database, open } of kinds)
    it(`is freed by ${kind} without further writes`, () =>
      withTempDirectory(async (location) => {
        const run = async (use: (kv: Store) => Promise<unknown>) => {
          const store = await open(location)
          await use(store.kv).finally(() => store.close())
        }
        const storedBytes = () => bytesIn(join(location, database))
        await run((kv) => Promise.all(Array.from({ length: 1000 }, (_, at) => kv.put(`${at % 10}/${at}`, value))))
        expect(storedBytes()).to.be.above(10e6)
        await run((kv) => kv.clear({ gte: '1', lt: ':' }))
        await run(async (kv) => {
          await until(() => storedBytes() < 2e6, storedBytes)
          for (let at = 0; at < 1000; at += 10) expect(await kv.get(`0/${at}`)).to.not.equal(undefined)
        })
      }))
})

/** Tests how Incarnations starts several replicas concurrently, and what happens when one fails to start. */
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { DataDirectory } from '../../src/engine/directory/data-directory.js'
import { Incarnations } from '../../src/engine/incarnations.js'
import type { ReplicaRecord } from '../../src/engine/storage/metadata/identity.js'
import { failureOf, until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { EngineFixture, ticks } from './support/engine-fixture.js'

const records: ReplicaRecord[] = Array.from({ length: 20 }, (_, at) => ({
  group: 2 + at,
  incarnation: 0,
  initialMembers: ['a', 'b', 'c'],
  isPendingDeletion: false,
}))

describe('Incarnations', () => {
  it('batches the log creation of the initial replicas, and starts none before its log is durable', () =>
    withTempDirectory(async (directory) => {
      const fixture = new EngineFixture(directory)
      await fixture.open()
      try {
        const { incarnations, host } = fixture.engine
        const { logGate, raftLog } = fixture
        const { arrivals } = logGate
        const create = raftLog.create.bind(raftLog)
        let creations = 0
        raftLog.create = (group, base) => {
          creations++
          return create(group, base)
        }
        logGate.close()
        const started = incarnations.startAll(records)
        await until(() => creations === records.length)
        await ticks()
        expect(host.replicas.map(({ group }) => group)).to.deep.equal([1])
        logGate.open()
        await started
        // The first log is written alone, and all others share the next write.
        expect(logGate.arrivals - arrivals).to.equal(2)
        expect(host.replicas).to.have.length(1 + records.length)
      } finally {
        await fixture.close()
      }
    }))

  it('waits for all starting replicas before it reports that one has failed', () =>
    withTempDirectory(async (directory) => {
      const data = await DataDirectory.open(directory, undefined, 1024 * 1024)
      const working = new Set<number>()
      const incarnations = new Incarnations({
        directory: data,
        runtime: systemRuntime,
        start: async ({ group }) => {
          working.add(group)
          await ticks(group)
          working.delete(group)
          throw new Error(`no place for group ${group}`)
        },
        stop: async () => {},
        deleteData: async () => {},
        onFailure: () => {},
      })
      try {
        expect(await failureOf(incarnations.startAll(records))).to.include({ message: 'no place for group 2' })
        expect(working.size).to.equal(0)
      } finally {
        await data.close()
      }
    }))
})

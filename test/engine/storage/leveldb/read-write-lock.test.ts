/** Tests that the read-write lock never admits readers and writers together, and starves neither. */
import { expect } from 'chai'
import {
  type LockMode,
  type LockRequest,
  ReadWriteLock,
} from '../../../../src/engine/storage/leveldb/read-write-lock.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { newSeed } from '../../../support/seed.js'

/** Lets the callbacks of settled promises run. */
const settle = () => new Promise((resolve) => setImmediate(resolve))

describe('ReadWriteLock', () => {
  it('never overlaps reads and writes, and starts a write after all reads requested before it', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    const lock = new ReadWriteLock()
    const requests: { mode: LockMode; request: LockRequest; isReleased: boolean }[] = []
    for (let step = 0; step < 5000; step++) {
      const granted = requests.filter(({ request }) => request.isGranted)
      if (random.chance(0.5)) {
        const mode = random.pick(['read', 'write'] as const)
        requests.push({ mode, request: lock.acquire(mode), isReleased: false })
      } else if (granted.length > 0) {
        // Occasionally cancel a request that has not been granted.
        const released = random.pick(random.chance(0.9) ? granted : requests)
        released.request.release()
        requests.splice(requests.indexOf(released), 1)
      }
      const active = requests.filter(({ request }) => request.isGranted)
      expect(new Set(active.map(({ mode }) => mode)).size, `seed ${seed}, step ${step}`).to.be.at.most(1)
      if (requests.length > 0) expect(active.length, `seed ${seed}, step ${step}: nobody's turn`).to.be.greaterThan(0)
      const firstWaitingRead = requests.findIndex(({ mode, request }) => mode === 'read' && !request.isGranted)
      const overtakes = requests
        .slice(firstWaitingRead)
        .some(({ mode, request }) => mode === 'write' && request.isGranted)
      if (firstWaitingRead >= 0)
        expect(overtakes, `seed ${seed}, step ${step}: a write overtook a read`).to.equal(false)
    }
  })

  it('starves neither readers nor writers', async () => {
    for (const [many, one] of [
      ['read', 'write'],
      ['write', 'read'],
    ] as const) {
      const lock = new ReadWriteLock()
      let last = lock.acquire(many)
      const waiting = lock.acquire(one)
      for (let count = 0; count < 3 && !waiting.isGranted; count++) {
        const next = lock.acquire(many)
        last.release()
        last = next
        await settle()
      }
      expect(waiting.isGranted, one).to.equal(true)
    }
  })
})

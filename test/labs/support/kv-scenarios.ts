/**
 * The scenarios of lab 2's key-value server. The caller supplies the store, so they run both on the model in simulated
 * time and on a real cluster. Sources: MIT 6.5840, 2025 and 2026 (`kvsrv1`), 2024 (`kvsrv`).
 */
import { expect } from 'chai'
import { ConditionFailedError } from '../../../src/base/errors.js'
import type { KV } from '../../../src/kv/kv.js'
import { History } from '../../../src/testing/history.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { sized } from '../../support/thorough.js'
import {
  append,
  checkGet,
  checkPutCounts,
  type Lab,
  onePut,
  type PutCounts,
  putAt,
  read,
  withClients,
} from './kv-helpers.js'

/** A lab for memory tests, which can report the memory in use after a garbage collection. */
export interface MemoryLab extends Lab {
  usedBytes(): number | Promise<number>
  /** The number of clients: the lab's 100,000 (2026: 20,000) if the store can create that many. */
  readonly clients: number
  /** How many clients work at a time, so that a store on a disk can share an fsync among them. Default 1. */
  readonly concurrency?: number
}

/** Runs `work` once for each of the lab's clients, in order. */
async function forEachClient(lab: MemoryLab, work: (kv: KV, client: number) => Promise<unknown>): Promise<void> {
  const { clients, concurrency = 1 } = lab
  for (let first = 0; first < clients; first += concurrency) {
    const count = Math.min(concurrency, clients - first)
    await Promise.all(
      Array.from({ length: count }, async (_, offset) => work(await lab.createClient(), first + offset)),
    )
  }
}

/** TestReliablePut: checks the results of a fixed sequence of puts and gets. */
export async function reliablePut(lab: Lab): Promise<void> {
  const kv = await lab.createClient()
  expect(await putAt(kv, 'k', 'six', 0)).to.deep.equal({ type: 'ok', version: 1 })
  await checkGet(kv, 'k', 'six', 1)
  expect(await putAt(kv, 'k', 'again', 0)).to.deep.equal({ type: 'version', actualVersion: 1 })
  await checkGet(kv, 'k', 'six', 1)
  expect(await putAt(kv, 'y', 'five', 1)).to.deep.equal({ type: 'version', actualVersion: 0 })
  expect(await kv.get('y')).to.equal(undefined)
}

/** The minimum number of puts per client, however long they take. Requiring a rate would test only the machine. */
const minPuts = 5

/**
 * TestPutConcurrentReliable: ten clients make conditional puts on one key, whose version must count the successful
 * ones.
 */
export async function putConcurrent(lab: Lab, options: { readonly timeoutMs?: number } = {}): Promise<PutCounts> {
  const counts: PutCounts = { ok: 0, maybe: 0 }
  await withClients(lab, 10, 1000, async (kv, client, isDone) => {
    let version = 0
    for (let done = 0; done < minPuts || !isDone(); done++)
      version = await onePut(kv, client, 'k', version, counts, options)
  })
  const { version } = await read(await lab.createClient(), 'k')
  checkPutCounts(lab.network, version, counts)
  expect(counts.ok + counts.maybe).to.be.at.least(10 * minPuts)
  expect(counts.ok).to.be.greaterThan(10)
  return counts
}

/**
 * TestMemPutManyClientsReliable: clients that wrote once cost the store almost no memory. Resolves to the bytes per
 * client.
 */
export async function memoryPutManyClients(lab: MemoryLab, maxBytesPerClient: number): Promise<number> {
  const value = 'x'.repeat(1000)
  const clients = lab.clients
  let refused = 0
  await forEachClient(lab, async (kv) => {
    const outcome = await putAt(kv, 'k', value, 1)
    if (outcome.type === 'version' && outcome.actualVersion === 0) refused++
  })
  expect(refused, 'puts at version 1 of an absent key that were refused').to.equal(clients)
  const before = await lab.usedBytes()
  await forEachClient(lab, async (kv, client) => {
    const outcome = await putAt(kv, 'k', value, client)
    if (outcome.type !== 'ok') expect.fail(`client ${client}: ${JSON.stringify(outcome)}`)
  })
  return checkGrowth(lab, before, clients, maxBytesPerClient)
}

async function checkGrowth(
  lab: MemoryLab,
  before: number,
  clients: number,
  maxBytesPerClient: number,
): Promise<number> {
  const perClient = ((await lab.usedBytes()) - before) / clients
  expect(perClient, 'bytes per client').to.be.at.most(maxBytesPerClient)
  return perClient
}

/**
 * TestUnreliableNet: one client makes 100 conditional puts with increasing versions. The lab's clerk returns ErrMaybe
 * after any resend, but here an outcome is unknown only at a deadline, so the scenario uses a short one and continues
 * until that has happened. A put repeated after an unknown outcome must either succeed, or be rejected because the
 * first attempt was applied.
 */
export async function unreliableNet(lab: Lab, timeoutMs: number): Promise<{ unknown: number; done: number }> {
  let unknown = 0
  let done = 0
  await withClients(lab, 1, 0, async (kv) => {
    for (let round = 0; round < 100 || (unknown === 0 && round < 10_000); round++) {
      const own = JSON.stringify({ round })
      let inDoubt = false
      for (;;) {
        const outcome = await putAt(kv, 'k', own, round, { timeoutMs })
        if (outcome.type === 'unsent') continue
        if (outcome.type === 'maybe') {
          unknown++
          inDoubt = true
          continue
        }
        if (outcome.type === 'version') {
          expect(inDoubt, 'refused without a put in doubt').to.equal(true)
          expect(outcome.actualVersion).to.equal(round + 1)
          done++
        }
        break
      }
      await checkGet(kv, 'k', own, round + 1)
    }
  })
  expect(unknown, 'no outcome was unknown').to.be.greaterThan(0)
  return { unknown, done }
}

/**
 * Like `unreliableNet` with a distant deadline: writes apply exactly once, so no outcome is unknown whatever the
 * network does.
 */
export async function unreliableNetExactlyOnce(lab: Lab, rounds = 100): Promise<void> {
  await withClients(lab, 1, 0, async (kv) => {
    for (let round = 0; round < rounds; round++) {
      expect(await putAt(kv, 'k', `${round}`, round, { timeoutMs: 600_000 })).to.deep.equal({
        type: 'ok',
        version: round + 1,
      })
      await checkGet(kv, 'k', `${round}`, round + 1)
    }
  })
}

/**
 * The generic test of 2024: in each round, clients append to their own keys (half of the operations), get, and with
 * `randomKeys` occasionally put. Every element must appear once, in order.
 */
export async function genericLoad(
  lab: Lab,
  clients: number,
  options: { readonly rounds?: number; readonly randomKeys?: boolean; readonly seed?: number } = {},
): Promise<void> {
  const { rounds = sized(2, 3), randomKeys = false, seed = 1 } = options
  const history = new History({ runtime: lab.runtime })
  const work = async (round: number, kv: KV, client: number, isDone: () => boolean) => {
    const random = new SeededRandom(seed, `${round} ${client}`)
    const own = `own-${round}-${client}`
    const anyKey = () => `random-${random.integer(0, clients)}`
    let expected = ''
    for (let number = 0; !isDone(); number++) {
      if (randomKeys && random.chance(0.05)) await kv.put(anyKey(), `${client} ${number}`)
      else if (random.chance(0.5)) {
        const element = `x ${client} ${number} y`
        expect(await append(kv, own, element), 'the value before the append').to.equal(expected)
        expected += element
      } else if (randomKeys) await kv.get(anyKey())
      else expect((await read(kv, own)).value).to.equal(expected)
    }
    expect((await read(kv, own)).value).to.equal(expected)
  }
  for (let round = 0; round < rounds; round++) {
    await withClients(lab, clients, 1000, (kv, client, isDone) => work(round, kv, client, isDone), history)
  }
}

/**
 * TestUnreliableOneKey2: five clients each append ten elements to one key. Every element must appear once, in its
 * client's order.
 */
export async function appendOneKey(lab: Lab, options: { readonly timeoutMs?: number } = {}): Promise<void> {
  const clients = 5
  const appends = 10
  await withClients(lab, clients, 0, async (kv, client) => {
    for (let number = 0; number < appends; number++) await append(kv, 'k', `x ${client} ${number} y`, options)
  })
  const { value, version } = await read(await lab.createClient(), 'k')
  const elements = value.match(/x \d+ \d+ y/g) ?? []
  expect(elements.join('')).to.equal(value)
  expect(elements).to.have.length(clients * appends)
  expect(version).to.equal(clients * appends)
  for (let client = 0; client < clients; client++) {
    const own = elements.filter((element) => element.startsWith(`x ${client} `))
    expect(own).to.deep.equal(Array.from({ length: appends }, (_, number) => `x ${client} ${number} y`))
  }
}

/**
 * TestMemGet2, TestMemPut2, TestMemAppend2: the memory of replaced large values is released. In the lab, `largeBytes`
 * is 10 MiB and the store may end up holding three times that (`maxCopies`).
 */
export async function memoryLargeValues(lab: MemoryLab, largeBytes: number, maxCopies: number): Promise<void> {
  const large = (letter: string) => new Uint8Array(largeBytes).fill(letter.charCodeAt(0))
  const [one, two] = [await lab.createClient(), await lab.createClient()]
  const before = await lab.usedBytes()
  const grown = async () => (await lab.usedBytes()) - before

  await one.put('k', large('a'))
  const seen = await Promise.all([one, two].map(async (kv) => (await kv.get('k'))?.value.length))
  expect(seen).to.deep.equal([largeBytes, largeBytes])
  await one.put('k', '0')
  expect(await grown(), 'after a large value was read by two and replaced').to.be.lessThan(largeBytes)

  await one.put('k', large('b'))
  await two.put('k', '')
  expect(await grown(), 'after a large value was replaced by another client').to.be.lessThan(largeBytes)

  // A separate function lets the test's own buffers be collected before the measurement.
  const appendTwice = async () => {
    const half = large('c').subarray(0, largeBytes / 2)
    await one.put('k', half)
    const found = (await two.get('k'))?.value ?? new Uint8Array()
    await two.put('k', Buffer.concat([found, half]))
    expect((await one.get('k'))?.value.length).to.equal(largeBytes)
  }
  await appendTwice()
  expect(await grown(), 'after two appends').to.be.at.most(maxCopies * largeBytes)
}

/** TestMemPutMany and TestMemGetMany of 2024: many clients each put or get once. */
export async function memoryManyClients(
  lab: MemoryLab,
  work: (kv: KV, client: number) => Promise<unknown>,
  maxBytesPerClient: number,
): Promise<number> {
  // Exclude the one-time allocations that the first client causes.
  await work(await lab.createClient(), 0)
  const before = await lab.usedBytes()
  await forEachClient(lab, (kv, client) => work(kv, client + 1))
  return checkGrowth(lab, before, lab.clients, maxBytesPerClient)
}

/**
 * Checks the semantics of get and put from section 4.1 of the lab, for every combination of actual and expected
 * version, including a missing key.
 */
export async function semantics(lab: Lab): Promise<void> {
  const kv = await lab.createClient()
  for (let version = 0; version < 5; version++) {
    for (let expectedVersion = 0; expectedVersion < 7; expectedVersion++) {
      const key = `s ${version} ${expectedVersion}`
      for (let count = 0; count < version; count++) await kv.put(key, `${count}`)
      const outcome = await putAt(kv, key, 'new', expectedVersion)
      if (expectedVersion === version) {
        expect(outcome).to.deep.equal({ type: 'ok', version: version + 1 })
        await checkGet(kv, key, 'new', version + 1)
      } else {
        expect(outcome).to.deep.equal({ type: 'version', actualVersion: version })
        await checkGet(kv, key, version === 0 ? '' : `${version - 1}`, version)
      }
    }
  }
  const refused = await kv.put('s 1 0', 'x', { ifVersion: 9 }).catch((error: unknown) => error)
  expect(refused).to.be.instanceOf(ConditionFailedError).with.property('retryable', false)
}

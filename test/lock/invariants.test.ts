/**
 * Checks the lock invariants L1 to L6 (docs/internals/hazards.md) under seeded faults, in simulated time.
 *
 * The faults are clocks that run at different rates, lost requests and responses, slow messages, one-way and two-way
 * partitions, an outage of the whole store, processes that are paused, killed and restarted, and waits that are aborted
 * or time out. Each class of fault is disabled in about half of the seeds. The checks rely on the store's writes and
 * the simulation's clock, never on a client.
 */

import { expect } from 'chai'
import type { LockHandle } from '../../src/lock/index.js'
import { type ModelCut, reliableFaults } from '../../src/testing/model-kv.js'
import { seedRange } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { type QueueChange, World, type WorldClient } from './support/world.js'

interface GrantSeen {
  readonly client: string
  readonly token: bigint
  readonly fromMs: number
  /** The last time at which the client saw `held`. */
  heldUntilMs: number
  /** Whether the client has started to release the lock, or has learned that it was lost. */
  over: boolean
}

interface Outcome {
  grants: number
  takeovers: number
  lost: number
  timeouts: number
  staleWritesRefused: number
  trace: number
}

const expectedCodes = new Set(['LOCK_TIMEOUT', 'UNAVAILABLE', 'TIMEOUT', 'OUTCOME_UNKNOWN', 'CLOSED'])

async function runSeed(seed: number): Promise<Outcome> {
  const world = new World(seed)
  const { runtime } = world
  // Half of the seeds use a lock that has a guard.
  const name = seed % 2 === 0 ? '{l}' : 'l'
  const plan = runtime.stream('plan')
  const failures: string[] = []
  const fail = (invariant: string, text: string) =>
    failures.push(`${invariant}: ${text} (seed ${seed}, at ${runtime.nowMs()} ms)`)
  const outcome: Outcome = { grants: 0, takeovers: 0, lost: 0, timeouts: 0, staleWritesRefused: 0, trace: 0 }

  const on = () => plan.chance(0.5)
  const faulty = {
    ...reliableFaults,
    minimumDelayMs: 1,
    maximumDelayMs: plan.integer(2, 60),
    requestLost: on() ? plan.between(0, 0.3) : 0,
    replyLost: on() ? plan.between(0, 0.3) : 0,
    slow: on() ? plan.between(0, 0.1) : 0,
    slowMs: plan.between(0, 8000),
    refused: on() ? plan.between(0, 0.1) : 0,
  }
  const drift = on() ? 0.03 : 0
  const ttlMs = plan.pick([600, 1500, 3000])
  const pauses = on()
  const kills = on()
  const cuts = on()
  const outage = on()
  const givesUp = on()
  const clientCount = plan.integer(2, 6)
  const faultsEndMs = 30_000

  // L1: tokens increase, and the holder is never overtaken.
  const grants = new Map<bigint, GrantSeen>()
  let holderToken = 0
  world.onChange = ({ record }: QueueChange) => {
    const token = record.holder?.token ?? 0
    if (token === holderToken || token === 0) return
    if (token < holderToken) fail('L1', `token ${token} after ${holderToken}`)
    const before = grants.get(BigInt(holderToken))
    // The lock was not released, so the store has expired its lease.
    if (before && !before.over) outcome.takeovers++
    holderToken = token
  }
  /** L4: a client that believes it holds the lock is the holder according to the store. */
  const isHeld = (client: WorldClient, handle: LockHandle): boolean => {
    if (!handle.held) return false
    if (BigInt(world.record(name).holder?.token ?? 0) !== handle.token) fail('L4', `${client.name} holds it no more`)
    return true
  }

  // L2: the external resource that the lock protects.
  let greatestFence = 0n
  const write = (fence: bigint) => {
    if (fence < greatestFence) outcome.staleWritesRefused++
    else greatestFence = fence
  }

  const intervals: GrantSeen[] = []
  const dead = new Set<WorldClient>()
  const use = async (client: WorldClient, handle: LockHandle, chance: ReturnType<typeof runtime.stream>) => {
    outcome.grants++
    if (!handle.held && !handle.signal.aborted) fail('L1', 'a handle neither held nor lost')
    if (grants.has(handle.token)) fail('L1', `token ${handle.token} was handed out twice`)
    const seen: GrantSeen = {
      client: client.name,
      token: handle.token,
      fromMs: runtime.nowMs(),
      heldUntilMs: runtime.nowMs(),
      over: false,
    }
    grants.set(handle.token, seen)
    intervals.push(seen)
    const mark = () => {
      seen.over = true
    }
    handle.signal.addEventListener('abort', mark)
    const steps = chance.integer(0, 4)
    for (let step = 0; step < steps && isHeld(client, handle); step++) {
      seen.heldUntilMs = runtime.nowMs()
      const delayMs = chance.between(0, ttlMs / 2)
      // The write is sent now and arrives later, sometimes much later, whatever happens to the lock meanwhile.
      const wayMs = chance.chance(0.1) ? chance.between(0, 3 * ttlMs) : chance.between(0, 50)
      runtime.schedule(wayMs, () => write(handle.token))
      await new Promise<void>((resolve) => client.process.schedule(delayMs, resolve))
      if (chance.chance(0.1)) write(handle.token)
    }
    if (isHeld(client, handle)) seen.heldUntilMs = runtime.nowMs()
    seen.over = true
    const { released } = await handle.release()
    if (!released) outcome.lost++
    if (handle.held) fail('L3', 'held after release')
  }

  const loop = async (client: WorldClient, endMs: number) => {
    const chance = runtime.stream(`work of ${client.name}`)
    while (runtime.nowMs() < endMs) {
      const controller = new AbortController()
      const limited = givesUp && chance.chance(0.5)
      const timeoutMs = limited ? chance.between(1, 3 * ttlMs) : undefined
      if (givesUp && chance.chance(0.3))
        client.process.schedule(chance.between(0, ttlMs), () => controller.abort(new Error('planned abort')))
      try {
        const options = { timeoutMs, signal: controller.signal }
        const handle = chance.chance(0.2)
          ? await client.locks.tryAcquire(name, options)
          : await client.locks.acquire(name, options)
        if (handle !== null) await use(client, handle, chance)
      } catch (error) {
        const { code, message } = error as { code?: string; message: string }
        if (code === 'LOCK_TIMEOUT') outcome.timeouts++
        if (message !== 'planned abort' && !expectedCodes.has(code ?? ''))
          fail('errors', String((error as Error).stack))
      }
      await new Promise<void>((resolve) => client.process.schedule(chance.between(0, ttlMs / 3), resolve))
    }
  }

  const start = (name: string) =>
    world.client(name, { ttlMs, clockRate: 1 + plan.between(-drift, drift), faults: faulty })
  const loops = new Map<WorldClient, Promise<void>>()
  const launch = (client: WorldClient) => loops.set(client, loop(client, faultsEndMs))
  for (let number = 0; number < clientCount; number++) launch(start(`c${number}`))

  for (let count = 0; count < 10; count++) {
    const atMs = plan.between(0, faultsEndMs)
    const forMs = plan.between(0, 3 * ttlMs)
    const kind = plan.pick(['pause', 'kill', 'cut', 'outage'] as const)
    const chosen = plan.next()
    const direction = plan.pick<ModelCut>(['requests', 'replies', 'both'])
    runtime.schedule(atMs, () => {
      const living = world.clients.filter((client) => !dead.has(client))
      const client = living[Math.floor(chosen * living.length)] as WorldClient
      if (kind === 'pause' && pauses) {
        client.process.pause()
        runtime.schedule(forMs, () => {
          if (!dead.has(client)) client.process.resume()
        })
      } else if (kind === 'kill' && kills) {
        client.process.pause()
        dead.add(client)
        launch(start(`${client.name}'`))
      } else if (kind === 'cut' && cuts) {
        client.kv.cut = direction
        runtime.schedule(forMs, () => {
          client.kv.cut = 'none'
        })
      } else if (kind === 'outage' && outage) {
        for (const each of world.clients) each.kv.cut = 'both'
        runtime.schedule(forMs / 3, () => {
          for (const each of world.clients) each.kv.cut = 'none'
        })
      }
    })
  }

  await runtime.advance(faultsEndMs + 10_000)
  for (const client of world.clients) {
    client.kv.faults = { ...reliableFaults, minimumDelayMs: 1, maximumDelayMs: 5 }
    client.kv.cut = 'none'
    if (!dead.has(client)) client.process.resume()
  }
  const living = world.clients.filter((client) => !dead.has(client))
  await runtime.settle(Promise.all(living.map((client) => loops.get(client))), { maxSimulatedMs: 600_000 })

  // L5: once the faults stop, every live client gets the lock in bounded time, whatever dead clients left behind.
  for (const client of living) {
    const startMs = runtime.nowMs()
    const handle = await runtime.settle(client.locks.acquire(name), { maxSimulatedMs: 600_000 })
    const elapsedMs = runtime.nowMs() - startMs
    if (elapsedMs > ttlMs + 1000) fail('L5', `waited ${elapsedMs} ms after the faults`)
    await runtime.settle(use(client, handle, runtime.stream(`last of ${client.name}`)))
  }
  // L6: calls with an unknown outcome have left neither a holder nor a live waiter behind.
  await runtime.settle(Promise.all(living.map((client) => client.locks.close())))
  if (world.keys > 0) fail('L6', `${world.keys} keys are left`)

  // L1: there is one holder at a time, as the holders themselves saw it, measured by the simulation's clock.
  intervals.sort((left, right) => left.fromMs - right.fromMs)
  for (let position = 1; position < intervals.length; position++) {
    const [before, after] = [intervals[position - 1] as GrantSeen, intervals[position] as GrantSeen]
    if (before.heldUntilMs > after.fromMs)
      fail('L1', `${before.client} held it until ${before.heldUntilMs}, ${after.client} from ${after.fromMs}`)
    if (before.token >= after.token) fail('L1', `token ${after.token} granted after ${before.token}`)
  }
  outcome.trace = runtime.trace
  expect(failures, `seed ${seed}`).to.deep.equal([])
  return outcome
}

describe('lock invariants L1 to L6 under faults', () => {
  it('hold over many seeds (hazards l1, l2, l3, l4, c1, c2, c3, c6, p6, t2, t5)', async () => {
    const total = { grants: 0, takeovers: 0, lost: 0, timeouts: 0, staleWritesRefused: 0 }
    // A soak run takes any range of seeds, and some shorter ranges have too few takeovers.
    const seeds = sized(40, 240)
    for (const seed of seedRange(seeds)) {
      const outcome = await runSeed(seed)
      for (const name of Object.keys(total) as (keyof typeof total)[]) total[name] += outcome[name]
    }
    if (process.env['QUORATE_SHOW']) console.log(total)
    // Check that the interesting cases actually occurred. The limits are for 120 seeds or more.
    const share = Math.min(1, seeds / 120)
    expect(total.grants).to.be.greaterThan(3000 * share)
    expect(total.takeovers).to.be.greaterThan(20 * share)
    expect(total.lost).to.be.greaterThan(50 * share)
    expect(total.timeouts).to.be.greaterThan(100 * share)
    expect(total.staleWritesRefused, 'without the fence these writes would have been accepted').to.be.greaterThan(
      5 * share,
    )
  })

  it('are checked by a deterministic simulation', async () => {
    for (const seed of [3, 4]) expect((await runSeed(seed)).trace).to.equal((await runSeed(seed)).trace)
  })
})

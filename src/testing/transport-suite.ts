/**
 * The conformance suite for transport adapters, which tests everything that the Messenger relies on. It needs only a
 * test runner's `describe` and `it`, so it works with mocha, jest, vitest and node:test. See
 * docs/integrations/custom-transports.md.
 *
 * 1. Every test creates its own endpoints, and closes them even if it fails.
 * 2. No test sleeps for a fixed time. Each waits for a condition, and fails if that does not hold within `patienceMs`.
 * 3. The fixture's network has no faults. A lossless adapter may lose frames only through what a test does. A lossy
 *    adapter only has to deliver a frame that is sent often enough.
 */

import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { checkOptions, checkSurplus } from '../base/options/options.js'
import type { Address, PeerState, Transport } from '../transport/transport.js'
import { testingShapes } from './option-shapes.js'
import { runCluster } from './transport-cluster.js'

/** What the suite needs from an adapter. */
export interface TransportFixture {
  /**
   * Creates an endpoint that others can reach, which the suite opens and closes. If `address` is given, the endpoint
   * reuses the address of an earlier, closed one, as a restarted process would.
   */
  listener(address?: Address): Transport
  /**
   * Creates an endpoint that has no reachable address but can still receive responses. Required if the manifest sets
   * `dialOnly`.
   */
  dialOnly?(): Transport
  /** The maximum number of bytes that the adapter queues for one peer. */
  readonly maxQueueBytes: number
  /** An address on which nothing is listening. */
  readonly nowhere: Address
  /** Releases the fixture's own resources. */
  dispose?(): Promise<void> | void
}

/** The optional capabilities of an adapter, which determine the tests that are registered. */
export interface TransportManifest {
  /** Whether it supports endpoints without an address of their own. */
  readonly dialOnly: boolean
  /** Whether it implements `onPeerState`. */
  readonly peerStates: boolean
  /** Whether every frame arrives exactly once, provided that the limits are respected and both endpoints stay up. */
  readonly lossless: boolean
  /** Whether nodes with any id can run on the fixture's endpoints. Default: true, and the suite runs a small cluster. */
  readonly cluster?: boolean | undefined
}

export interface TransportSuiteOptions {
  /** The test runner's function that declares a group of tests. */
  readonly describe: (title: string, suite: () => void) => unknown
  /** The test runner's function that declares a test. */
  readonly it: (title: string, test: () => Promise<void>) => unknown
  /** The adapter's name, which appears in the suite's title. */
  readonly name: string
  /** The features that the implementation supports, which select the tests to run. */
  readonly manifest: TransportManifest
  /** Creates a fixture. It is called once per test. */
  readonly create: () => TransportFixture | Promise<TransportFixture>
  /** How long a test waits for an expected event, in milliseconds. Default: 10,000. */
  readonly patienceMs?: number | undefined
}

interface Received {
  readonly from: Address
  readonly frame: Uint8Array
}

/** An endpoint, with a record of everything that it has received. */
class TestEndpoint {
  readonly transport: Transport
  readonly received: Received[] = []
  readonly states: { readonly peer: Address; readonly state: PeerState }[] = []
  /** Called for each frame. It may throw. */
  onFrame: ((from: Address, frame: Uint8Array) => void) | null = null

  constructor(transport: Transport) {
    this.transport = transport
    transport.onPeerState?.((peer, state) => this.states.push({ peer, state }))
  }

  async open(): Promise<this> {
    await this.transport.open((from, frame) => {
      this.received.push({ from, frame })
      this.onFrame?.(from, frame)
    })
    return this
  }

  get address(): Address {
    return this.transport.address
  }

  send(to: TestEndpoint, frame: Uint8Array): void {
    this.transport.send(to.address, asNodesSend(frame))
  }
}

/**
 * Registers the conformance tests for a transport adapter.
 *
 * @example
 * transportSuite({
 *   describe,
 *   it,
 *   name: 'tcp',
 *   manifest: { dialOnly: true, peerStates: true, lossless: true },
 *   create: () => ({
 *     listener: (address) => tcp({ listen: address ?? '127.0.0.1:0' }),
 *     dialOnly: () => tcp(),
 *     maxQueueBytes: 8 << 20,
 *     nowhere: '127.0.0.1:1',
 *   }),
 * })
 */
export function transportSuite(options: TransportSuiteOptions): void {
  checkSurplus('transportSuite', 1, arguments)
  checkOptions(testingShapes.transportSuite, options)
  const timeoutMs = options.patienceMs ?? 10_000

  async function until(description: string, condition: () => boolean, onPoll?: () => void): Promise<void> {
    const endMs = performance.now() + timeoutMs
    while (!condition()) {
      if (performance.now() > endMs) assert.fail(`Timed out after ${timeoutMs} ms waiting until ${description}`)
      onPoll?.()
      await new Promise((resolve) => setTimeout(resolve, 5))
    }
  }

  /**
   * Sends all frames in one event loop tick, and waits until each has arrived unchanged. Frames are resent for a lossy
   * adapter, while a lossless adapter must deliver each exactly once.
   */
  async function sendAll(
    description: string,
    transfers: readonly { from: TestEndpoint; to: TestEndpoint; frames: readonly Uint8Array[] }[],
  ): Promise<void> {
    for (const { from, to, frames } of transfers) for (const frame of frames) from.send(to, Uint8Array.from(frame))
    let resentAtMs = performance.now()
    const missing = (): boolean =>
      transfers.some(({ to, frames }) => to.received.length < frames.length || unseen(to, frames).length > 0)
    await until(
      `${description} arrive`,
      () => !missing(),
      () => {
        checkUnchanged(transfers)
        if (options.manifest.lossless || performance.now() - resentAtMs < 50) return
        resentAtMs = performance.now()
        for (const { from, to, frames } of transfers)
          for (const frame of unseen(to, frames).slice(0, 50)) from.send(to, Uint8Array.from(frame))
      },
    )
    checkUnchanged(transfers)
    for (const { to, frames } of transfers) {
      if (options.manifest.lossless) assert.equal(to.received.length, frames.length, 'A frame arrived twice')
    }
  }

  /**
   * Reopens an endpoint. Returns false if the adapter does not support that, which it must report with a non-retryable
   * error.
   */
  async function tryReopen(endpoint: TestEndpoint): Promise<boolean> {
    try {
      await endpoint.open()
      return true
    } catch (error) {
      assert.notEqual(
        (error as { retryable?: boolean }).retryable,
        true,
        'An adapter that cannot reopen must throw an error that is not retryable',
      )
      return false
    }
  }

  /** Registers a test that gets its own endpoints, all of which are closed afterwards. */
  function test(title: string, body: (tools: Tools) => Promise<void>): void {
    options.it(title, async function (this: { timeout?: unknown } | undefined) {
      // Every wait has its own limit, and Mocha's default of two seconds is too short for a cluster.
      if (typeof this?.timeout === 'function') this.timeout(Math.max(this.timeout(), 6 * timeoutMs))
      const fixture = await options.create()
      const transports: Transport[] = []
      const tools: Tools = {
        fixture,
        make: (transport) => {
          transports.push(transport)
          return new TestEndpoint(transport)
        },
        listener: (address) => tools.make(fixture.listener(address)).open(),
      }
      try {
        await body(tools)
      } finally {
        await Promise.all(transports.map((transport) => transport.close()))
        await fixture.dispose?.()
      }
    })
  }

  interface Tools {
    readonly fixture: TransportFixture
    make(transport: Transport): TestEndpoint
    listener(address?: Address): Promise<TestEndpoint>
  }

  options.describe(`transport suite: ${options.name}`, () => {
    test('has a unique address once open, and a frame limit of at least 1024 bytes', async ({ listener }) => {
      const one = await listener()
      const other = await listener()
      assert.notEqual(one.address, '')
      assert.notEqual(one.address, other.address)
      assert.ok(one.transport.maxFrameBytes >= 1024)
    })

    test('delivers frames of every size up to the limit, whole and unchanged', async ({ listener }) => {
      const one = await listener()
      const other = await listener()
      const limit = one.transport.maxFrameBytes
      const sizes = [
        1,
        2,
        3,
        4,
        5,
        100,
        1023,
        1024,
        4095,
        16_383,
        16_384,
        16_385,
        65_531,
        65_536,
        65_537,
        limit - 1,
        limit,
      ].filter((size) => size <= limit)
      const frames = sizes.map((size) => pattern(size, size))
      await sendAll('frames of all sizes', [{ from: one, to: other, frames }])
    })

    test('delivers all of many frames that are sent in one tick', async ({ listener }) => {
      const one = await listener()
      const other = await listener()
      const frames = Array.from({ length: options.manifest.lossless ? 5000 : 500 }, (_, number) => numbered(number, 50))
      await sendAll('all frames', [{ from: one, to: other, frames }])
    })

    test('reports a source address at which the sender can be reached', async ({ listener }) => {
      const endpoints = [await listener(), await listener(), await listener()]
      for (const endpoint of endpoints) {
        endpoint.onFrame = (from, frame) => {
          if (frame[0] === 1) endpoint.transport.send(from, Uint8Array.of(2, ...frame.subarray(1)))
        }
      }
      for (const [number, endpoint] of endpoints.entries())
        for (const to of endpoints) if (to !== endpoint) endpoint.send(to, Uint8Array.of(1, number))
      await until('every endpoint has its responses', () =>
        endpoints.every((endpoint) => endpoint.received.filter(({ frame }) => frame[0] === 2).length >= 2),
      )
      for (const [number, endpoint] of endpoints.entries())
        for (const { frame } of endpoint.received)
          if (frame[0] === 2) assert.equal(frame[1], number, 'A response went to the wrong endpoint')
    })

    test('does not modify a frame after delivering it', async ({ listener }) => {
      const one = await listener()
      const other = await listener()
      const kept: { frame: Uint8Array; digest: string }[] = []
      other.onFrame = (_, frame) => kept.push({ frame, digest: digest(frame) })
      for (let round = 1; round <= 20; round++) {
        for (let number = 0; number < 20; number++) one.send(other, pattern(200 + 37 * number, round * 100 + number))
        await until(
          'the frames of this round arrive',
          () => kept.length >= round * 20,
          () => {
            if (!options.manifest.lossless) one.send(other, pattern(100, kept.length))
          },
        )
      }
      for (const { frame, digest: before } of kept) assert.equal(digest(frame), before)
    })

    test('drops an oversized frame without throwing, and delivers the next one', async ({ listener }) => {
      const one = await listener()
      const other = await listener()
      one.send(other, new Uint8Array(one.transport.maxFrameBytes + 1))
      one.send(other, new Uint8Array(0))
      one.send(other, pattern(10, 1))
      await until('the valid frame arrives', () => other.received.some(({ frame }) => frame.length === 10))
      assert.ok(other.received.every(({ frame }) => frame.length === 10))
    })

    test('send never throws: before open, after close, or to an unused or invalid address', async ({
      fixture,
      make,
      listener,
    }) => {
      const early = make(fixture.listener())
      const peer = await listener()
      early.send(peer, pattern(10, 1))
      await early.open()
      for (const invalidAddress of [
        fixture.nowhere,
        '',
        ' ',
        'nonsense',
        ':',
        '::::',
        '\0',
        'anonymous-',
        'x'.repeat(10_000),
        '[:',
        '127.0.0.1:99999999',
      ])
        early.transport.send(invalidAddress, pattern(10, 2))
      early.send(peer, pattern(20, 3))
      await until('a valid peer still receives its frame', () => peer.received.some(({ frame }) => frame.length === 20))
      await early.transport.close()
      early.send(peer, pattern(30, 4))
    })

    test('limits the bytes that it queues for a peer that is not reading', async ({ fixture, listener }) => {
      const one = await listener()
      const other = await listener()
      const frameBytes = Math.min(one.transport.maxFrameBytes, 256 * 1024)
      const count = Math.ceil((fixture.maxQueueBytes * 6) / frameBytes)
      // One peer is connected (if the adapter has connections), and the other does not exist.
      one.send(other, pattern(8, 1))
      await until('the peer is connected', () => other.received.length > 0)
      const before = heldBytes()
      // Send everything in one event loop tick, so that no queue can drain in between.
      for (let number = 0; number < count; number++) {
        one.send(other, new Uint8Array(frameBytes).fill(1))
        one.transport.send(fixture.nowhere, new Uint8Array(frameBytes).fill(2))
      }
      const held = heldBytes() - before
      assert.ok(
        held < fixture.maxQueueBytes * 2 + 16 * 1024 * 1024,
        `The adapter holds ${held} bytes, but the limit is ${fixture.maxQueueBytes} for each of two peers`,
      )
      // The adapter must keep working afterwards.
      await until(
        'later frames arrive',
        () => other.received.some(({ frame }) => frame.length === 9),
        () => one.send(other, pattern(9, 1)),
      )
    })

    test('reaches only the new instance of a peer that restarted at the same address', async ({ listener }) => {
      const one = await listener()
      const first = await listener()
      one.send(first, pattern(10, 1))
      await until('the peer receives a frame before its restart', () => first.received.length > 0)
      await first.transport.close()
      const seen = first.received.length
      one.transport.send(first.address, pattern(11, 2))
      const second = await listener(first.address)
      await until(
        'the restarted peer receives a frame',
        () => second.received.some(({ frame }) => frame.length === 12),
        () => one.send(second, pattern(12, 3)),
      )
      second.send(one, pattern(13, 4))
      await until('a frame from the restarted peer arrives', () =>
        one.received.some(({ frame }) => frame.length === 13),
      )
      assert.equal(first.received.length, seen, 'A closed endpoint received a frame')
    })

    test('reaches a peer that opens later', async ({ listener }) => {
      const one = await listener()
      const later = await listener()
      const { address } = later
      await later.transport.close()
      for (let number = 0; number < 20; number++) one.transport.send(address, pattern(10, number))
      const again = await listener(address)
      await until(
        'the peer receives a frame',
        () => again.received.length > 0,
        () => one.send(again, pattern(10, 99)),
      )
    })

    test('delivers frames both ways when two endpoints dial each other in the same tick', async ({ listener }) => {
      const one = await listener()
      const other = await listener()
      const frames = Array.from({ length: 100 }, (_, number) => numbered(number, 40))
      await sendAll('the frames in both directions', [
        { from: one, to: other, frames },
        { from: other, to: one, frames },
      ])
    })

    test('keeps delivering after the frame handler throws', async ({ listener }) => {
      const one = await listener()
      const good = await listener()
      const other = await listener()
      other.onFrame = (_, frame) => {
        if (frame.length === 66) throw new Error('The frame handler rejects this frame')
      }
      one.send(other, pattern(66, 1))
      await until('the bad frame arrives', () => other.received.some(({ frame }) => frame.length === 66))
      good.send(other, pattern(10, 2))
      await until('a frame from another peer arrives', () => other.received.some(({ frame }) => frame.length === 10))
      await until(
        'another frame from the same peer arrives',
        () => other.received.some(({ frame }) => frame.length === 11),
        () => one.send(other, pattern(11, 3)),
      )
    })

    test('close is idempotent, stops delivery, and releases all handles', async ({ listener }) => {
      const handlesBefore = liveHandles()
      const endpoints = [await listener(), await listener(), await listener()]
      for (const from of endpoints) for (const to of endpoints) from.send(to, pattern(100, 1))
      await until('all frames arrive', () => endpoints.every((endpoint) => endpoint.received.length >= 2))
      for (const from of endpoints) for (const to of endpoints) from.send(to, pattern(100, 2))
      await Promise.all(endpoints.flatMap((endpoint) => [endpoint.transport.close(), endpoint.transport.close()]))
      const counts = endpoints.map((endpoint) => endpoint.received.length)
      await until('every handle is released', () => liveHandles() <= handlesBefore)
      assert.deepEqual(
        endpoints.map((endpoint) => endpoint.received.length),
        counts,
        'A frame was received after close',
      )
    })

    test('refuses to open at an address that is in use', async ({ fixture, make, listener }) => {
      const one = await listener()
      const second = make(fixture.listener(one.address))
      await assert.rejects(second.open())
      one.send(one, pattern(10, 1))
      await until('the first endpoint still receives a frame', () => one.received.length > 0)
    })

    test('an address is free again once close has resolved', async ({ listener }) => {
      let endpoint = await listener()
      for (let round = 0; round < 5; round++) {
        await endpoint.transport.close()
        endpoint = await listener(endpoint.address)
      }
    })

    test('either reopens after close without delivering old frames, or refuses permanently', async ({ listener }) => {
      const one = await listener()
      const other = await listener()
      const absent = await listener()
      one.send(other, pattern(10, 1))
      other.send(one, pattern(10, 1))
      await until('both endpoints receive a frame', () => one.received.length > 0 && other.received.length > 0)
      await absent.transport.close()
      one.send(absent, pattern(11, 2))
      await one.transport.close()
      const present = await listener(absent.address)
      if (!(await tryReopen(one))) return
      for (const [from, to] of [
        [one, present],
        [one, other],
        [other, one],
      ] as const)
        await until(
          'the reopened endpoint sends and receives frames',
          () => to.received.some(({ frame }) => frame.length === 12),
          () => from.send(to, pattern(12, 3)),
        )
      assert.ok(
        present.received.every(({ frame }) => frame.length === 12),
        'A frame that was queued before close was delivered after reopening',
      )
    })

    test('either opens once its address is no longer in use, or refuses permanently', async ({
      fixture,
      make,
      listener,
    }) => {
      const one = await listener()
      const second = make(fixture.listener(one.address))
      await assert.rejects(second.open())
      await one.transport.close()
      if (!(await tryReopen(second))) return
      const other = await listener()
      await until(
        'the reopened endpoint receives a frame',
        () => second.received.length > 0,
        () => other.send(second, pattern(10, 1)),
      )
    })

    test('has exactly the capabilities that its manifest declares', async ({ fixture, listener }) => {
      const one = await listener()
      assert.equal(one.transport.onPeerState !== undefined, options.manifest.peerStates, 'peerStates')
      assert.equal(fixture.dialOnly !== undefined, options.manifest.dialOnly, 'dialOnly')
    })

    if (options.manifest.cluster !== false)
      test('carries a cluster of three members and a client, in which a member restarts', ({ fixture }) =>
        runCluster(fixture, 3 * timeoutMs))

    if (options.manifest.peerStates) peerStateTests()
    if (options.manifest.dialOnly) dialOnlyTests()
  })

  function peerStateTests(): void {
    test('reports a peer as connected, and as lost when the peer closes', async ({ listener }) => {
      const one = await listener()
      const other = await listener()
      one.send(other, pattern(10, 1))
      await until('the peer is connected', () =>
        one.states.some(({ peer, state }) => peer === other.address && state === 'connected'),
      )
      await until('the frame arrives', () => other.received.length > 0)
      await other.transport.close()
      await until('the peer is reported as lost', () =>
        one.states.some(({ peer, state }) => peer === other.address && state === 'lost'),
      )
      const states = one.states.filter(({ peer }) => peer === other.address).map(({ state }) => state)
      assert.ok(
        states.indexOf('connected') < states.indexOf('lost'),
        `Expected "connected" before "lost", got ${states}`,
      )
    })

    test('reports an unreachable peer as lost', async ({ fixture, listener }) => {
      const one = await listener()
      one.transport.send(fixture.nowhere, pattern(10, 1))
      await until('the peer is reported as lost', () =>
        one.states.some(({ peer, state }) => peer === fixture.nowhere && state === 'lost'),
      )
    })
  }

  function dialOnlyTests(): void {
    test('routes each response to the right dial-only endpoint', async ({ fixture, make, listener }) => {
      const dialOnly = (): TestEndpoint => make(fixture.dialOnly?.() as Transport)
      const server = await listener()
      server.onFrame = (from, frame) => server.transport.send(from, Uint8Array.of(100, ...frame))
      const clients = [dialOnly(), dialOnly(), dialOnly()]
      for (const client of clients) await client.open()
      assert.equal(new Set(clients.map(({ address }) => address)).size, clients.length)
      for (let round = 0; round < 10; round++)
        for (const [number, client] of clients.entries()) client.send(server, Uint8Array.of(number, round))
      await until('every client has its responses', () => clients.every((client) => client.received.length >= 10))
      for (const [number, client] of clients.entries()) {
        assert.equal(client.received.length, 10)
        for (const { from, frame } of client.received) {
          assert.equal(from, server.address)
          assert.deepEqual([frame[0], frame[1]], [100, number])
        }
      }
      const closedAddress = clients[0]?.address as string
      await clients[0]?.transport.close()
      server.transport.send(closedAddress, pattern(10, 1))
      clients[1]?.send(server, Uint8Array.of(9))
      await until(
        'the remaining clients still get responses',
        () => clients[1]?.received.some(({ frame }) => frame[1] === 9) === true,
      )
    })
  }
}

let pool = Buffer.alloc(0)

/** Nodes send Buffers that are views at any offset of larger memory, which small frames share. */
function asNodesSend(frame: Uint8Array): Buffer {
  const paddingBytes = 3
  const end = paddingBytes + frame.length
  if (pool.length < end + paddingBytes) pool = Buffer.alloc(Math.max(8192, end + paddingBytes), 0xee)
  const view = pool.subarray(paddingBytes, end)
  view.set(frame)
  pool = pool.subarray(end)
  return view
}

/** Generates pseudo-random bytes, which are the same for the same arguments. */
function pattern(length: number, seed: number): Uint8Array {
  const bytes = new Uint8Array(length)
  let state = (seed * 2654435761 + length) >>> 0
  for (let offset = 0; offset < length; offset++) {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0
    bytes[offset] = state >>> 24
  }
  return bytes
}

function numbered(number: number, length: number): Uint8Array {
  const frame = pattern(length, number)
  new DataView(frame.buffer).setUint32(0, number)
  return frame
}

function checkUnchanged(transfers: readonly { to: TestEndpoint; frames: readonly Uint8Array[] }[]): void {
  for (const { to, frames } of transfers) {
    const expected = new Set(frames.map(digest))
    assert.ok(
      to.received.every(({ frame }) => expected.has(digest(frame))),
      'A frame was modified in transit. It is a view, so `frame.buffer` holds other bytes too',
    )
  }
}

/** The frames that have not arrived yet. */
function unseen(endpoint: TestEndpoint, frames: readonly Uint8Array[]): Uint8Array[] {
  const seen = new Set(endpoint.received.map(({ frame }) => digest(frame)))
  return frames.filter((frame) => !seen.has(digest(frame)))
}

function digest(bytes: Uint8Array): string {
  return createHash('sha1').update(bytes).digest('hex')
}

let collectGarbage: (() => void) | null = null

/** The total size of the buffers that are still referenced. */
function heldBytes(): number {
  if (collectGarbage === null) {
    setFlagsFromString('--expose-gc')
    collectGarbage = runInNewContext('gc') as () => void
  }
  // Buffers are freed in the background, and the second collection waits for the first to finish.
  collectGarbage()
  collectGarbage()
  return process.memoryUsage().arrayBuffers
}

/** The number of handles that keep the process alive, excluding the test's own timers. */
function liveHandles(): number {
  return process.getActiveResourcesInfo().filter((kind) => kind !== 'Timeout' && kind !== 'Immediate').length
}

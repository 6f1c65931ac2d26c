/**
 * The types and assertions that the files of the KV suite share, including each test's context: its store and its own
 * keys.
 */
import assert from 'node:assert/strict'
import { ConditionFailedError, InvalidArgumentError } from '../../../src/base/errors.js'
import type { KeyValue, KV, ScanOptions } from '../../../src/kv/kv.js'

/** What the suite needs from an implementation. */
export interface KvFixture {
  /** The implementation under test. */
  readonly kv: KV
  /** Creates another client of the same store. Required if the manifest sets `manyClients`. */
  another?(): Promise<KV>
  /** The size in bytes of the largest key that the store accepts. */
  readonly maxKeyBytes: number
  /** The size in bytes of the largest value that the store accepts. */
  readonly maxValueBytes: number
  /** The maximum number of conditions and operations in a transaction. It is not tested if omitted. */
  readonly maxBatchOperations?: number | undefined
  /** The maximum total size in bytes of the keys and values in a transaction. It is not tested if omitted. */
  readonly maxBatchBytes?: number | undefined
  /** The maximum size in bytes of the results of one transaction. It is not tested if omitted. */
  readonly maxResultBytes?: number | undefined
  /** Partitions `kv` from its store until `reconnect` is called. Required if the manifest sets `cut`. */
  cutOff?(): void
  reconnect?(): void
  /** Drives a test, for a store that runs on simulated time. By default, the test is simply awaited. */
  run?(test: () => Promise<void>): Promise<void>
  /** Releases the fixture's resources. */
  dispose?(): Promise<void>
}

/** The optional capabilities of an implementation, which determine the tests that are registered. */
export interface KvManifest {
  /** Whether the fixture can create more clients with `another`. */
  readonly manyClients: boolean
  /** Whether the fixture can simulate a network partition with `cutOff` and `reconnect`. */
  readonly cut: boolean
  /**
   * Whether a transaction may span any keys. Default: false, meaning that it is rejected unless a `{tag}` keeps its
   * keys in one shard.
   */
  readonly crossShard?: boolean | undefined
  /** Whether the history for watches is short enough that a few megabytes of writes overflow it. Default: false. */
  readonly boundedHistory?: boolean | undefined
  /** Whether it also implements the methods that `Store` adds to `KV`. Default: false. */
  readonly store?: boolean | undefined
}

/** The store and helpers that a test receives. */
export interface TestContext {
  readonly kv: KV
  readonly maxKeyBytes: number
  readonly maxValueBytes: number
  readonly maxBatchOperations: number | undefined
  readonly maxBatchBytes: number | undefined
  readonly maxResultBytes: number | undefined
  /** Builds a key under this test's prefix. */
  readonly key: (name: string | Uint8Array) => Uint8Array
  /** Builds a key of this test that is in the same shard as every other key built by this function. */
  readonly colocated: (name: string | Uint8Array) => Uint8Array
  /** Scans this test's keys, narrowed by the options, and returns them as strings without the test's prefix. */
  readonly scan: (options?: ScanOptions) => Promise<string[]>
  readonly another: () => Promise<KV>
  readonly cutOff: () => void
  readonly reconnect: () => void
}

/** The functions with which a file of the suite registers its tests. */
export interface Registrar {
  readonly describe: (title: string, suite: () => void) => unknown
  readonly test: (title: string, body: (context: TestContext) => Promise<void>) => void
}

export const encoder = new TextEncoder()

export function bytes(input: string | Uint8Array): Uint8Array {
  return typeof input === 'string' ? encoder.encode(input) : input
}

export function join(prefix: Uint8Array, rest: Uint8Array): Uint8Array {
  const joined = new Uint8Array(prefix.length + rest.length)
  joined.set(prefix)
  joined.set(rest, prefix.length)
  return joined
}

export function text(input: Uint8Array): string {
  return Buffer.from(input).toString('utf8')
}

export function hex(input: Uint8Array): string {
  return Buffer.from(input).toString('hex')
}

export function assertEntry(entry: KeyValue | undefined, value: string | Uint8Array, version: number): KeyValue {
  assert(entry !== undefined, 'Expected the key to exist')
  assert(
    entry.key instanceof Uint8Array && entry.value instanceof Uint8Array,
    'Expected the key and the value to be Uint8Arrays',
  )
  assert.equal(hex(entry.value), hex(bytes(value)))
  assert.equal(entry.version, version)
  return entry
}

export async function failure(promise: Promise<unknown>): Promise<unknown> {
  return promise.then(
    () => assert.fail('Expected the call to fail'),
    (error: unknown) => error,
  )
}

export async function assertConditionFailed(
  promise: Promise<unknown>,
  version: number,
  revision: number,
): Promise<void> {
  const error = await failure(promise)
  assert(error instanceof ConditionFailedError, `Expected ConditionFailedError, got ${error}`)
  assert.deepEqual([error.code, error.actualVersion, error.actualRevision], ['CONDITION_FAILED', version, revision])
}

export async function assertInvalid(promise: Promise<unknown>, code = 'INVALID_ARGUMENT'): Promise<void> {
  const error = await failure(promise)
  assert(error instanceof InvalidArgumentError, `Expected InvalidArgumentError, got ${error}`)
  assert.equal(error.code, code)
}

export async function collect(entries: AsyncIterable<KeyValue>): Promise<KeyValue[]> {
  const all: KeyValue[] = []
  for await (const entry of entries) all.push(entry)
  return all
}

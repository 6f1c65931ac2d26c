/**
 * The conformance suite for the KV interface (`src/kv/kv.ts`), which tests everything that locks, MapReduce and
 * applications rely on.
 *
 * 1. Every test keeps its keys under a unique prefix, so that one store can serve all tests.
 * 2. No test sleeps for a fixed time.
 * 3. Results are compared byte by byte, so an implementation may return any subclass of Uint8Array.
 */

import type { ScanOptions } from '../../../src/kv/kv.js'
import { declareCalls } from './calls.js'
import {
  bytes,
  collect,
  encoder,
  join,
  type KvFixture,
  type KvManifest,
  type Registrar,
  type TestContext,
  text,
} from './context.js'
import { declareConveniences } from './conveniences.js'
import { declareDerivedWrites } from './derived-writes.js'
import { declareExpiry } from './expiry.js'
import { declareScans } from './scan.js'
import { declareStore } from './store.js'
import { declareTransactions } from './transactions.js'
import { declareWatches } from './watch.js'
import { declareWrites } from './writes.js'

export type { KvFixture, KvManifest } from './context.js'

export interface KvSuiteOptions {
  /** The test runner's function that declares a group of tests. */
  readonly describe: (title: string, suite: () => void) => unknown
  /** The test runner's function that declares a test. */
  readonly it: (title: string, test: () => Promise<void>) => unknown
  /** The implementation's name, which appears in the suite's title. */
  readonly name: string
  /** The features that the implementation supports, which select the tests to run. */
  readonly manifest: KvManifest
  /** Creates a fixture. It is called once per test, and may use the same store each time. */
  readonly create: () => Promise<KvFixture> | KvFixture
  /** The parts of the suite to run. Default: all. */
  readonly parts?: readonly Part[]
}

type Part = (registrar: Registrar, manifest: KvManifest) => void

const allParts: readonly Part[] = [
  declareWrites,
  declareScans,
  declareTransactions,
  declareConveniences,
  declareCalls,
  declareWatches,
  declareExpiry,
  declareDerivedWrites,
  declareStore,
]

let testCount = 0

/** Registers the conformance tests for an implementation of the KV interface. */
export function kvSuite({ describe, it, name, manifest, create, parts = allParts }: KvSuiteOptions): void {
  const test = (title: string, body: (context: TestContext) => Promise<void>) => {
    it(title, async () => {
      const fixture = await create()
      const prefix = encoder.encode(`suite ${process.pid} ${testCount++}/`)
      const key = (rest: string | Uint8Array) => join(prefix, bytes(rest))
      const scan = async (range: ScanOptions = {}) => {
        const entries = await collect(fixture.kv.scan({ prefix, ...range }))
        return entries.map((entry) => text(entry.key.subarray(prefix.length)))
      }
      const { kv, maxKeyBytes, maxValueBytes, maxBatchOperations, maxBatchBytes, maxResultBytes } = fixture
      const tag = encoder.encode(`{${text(prefix)}}`)
      const context: TestContext = {
        kv,
        maxKeyBytes,
        maxValueBytes,
        maxBatchOperations,
        maxBatchBytes,
        maxResultBytes,
        key,
        colocated: (name) => join(tag, bytes(name)),
        scan,
        another: () => required(fixture.another?.()),
        cutOff: () => fixture.cutOff?.(),
        reconnect: () => fixture.reconnect?.(),
      }
      try {
        if (fixture.run === undefined) await body(context)
        else await fixture.run(() => body(context))
      } finally {
        await fixture.dispose?.()
      }
    })
  }

  describe(`KV suite: ${name}`, () => {
    for (const declare of parts) declare({ describe, test }, manifest)
  })
}

function required<Value>(part: Value | undefined): Value {
  if (part === undefined)
    throw new Error('The manifest sets `manyClients`, but the fixture does not implement `another`')
  return part
}

/**
 * Helpers that the labs' key-value scenarios share (`OnePut`, `SpawnClientsAndWait`, …), written against any KV.
 *
 * The lab's ErrVersion and ErrNoKey correspond to ConditionFailedError (with the actual version, 0 for a missing key).
 * ErrMaybe corresponds to OutcomeUnknownError, which occurs only when the caller's deadline passes. The lab's known
 * gaps are closed: recognizing one's own put checks both id and number, gets check both value and version, and an
 * undecided history is a failure.
 */
import { expect } from 'chai'
import { ConditionFailedError, OutcomeUnknownError, UnavailableError } from '../../../src/base/errors.js'
import type { Runtime } from '../../../src/base/runtime.js'
import type { KV, WaitOptions } from '../../../src/kv/kv.js'
import { History, recordHistory } from '../../../src/testing/history.js'
import { assertLinearizable } from '../../../src/testing/history-checker.js'

/** The environment in which a scenario runs. */
export interface Lab {
  /** Creates a new client of the lab's store. */
  createClient(): Promise<KV>
  /** On a reliable network, a scenario may expect every operation to have a known outcome. */
  readonly network: 'reliable' | 'unreliable'
  /** The clients' clock and randomness. */
  readonly runtime: Runtime
  /** Overrides how long clients run in timed scenarios. Default: the lab's duration. */
  readonly durationMs?: number
}

export function sleep(runtime: Runtime, delayMs: number): Promise<void> {
  return new Promise((resolve) => {
    runtime.schedule(delayMs, resolve)
  })
}

export function text(value: Uint8Array): string {
  return Buffer.from(value).toString('utf8')
}

/** The outcome of a conditional put, in the lab's terms. */
export type PutOutcome =
  | { readonly type: 'ok'; readonly version: number }
  /** ErrVersion, or ErrNoKey when `actualVersion` is 0. */
  | { readonly type: 'version'; readonly actualVersion: number }
  | { readonly type: 'maybe' }
  | { readonly type: 'unsent' }

/** Puts a value if the key has this version, and returns the outcome. Other errors are thrown. */
export async function putAt(
  kv: KV,
  key: string,
  value: string | Uint8Array,
  version: number,
  options: WaitOptions = {},
): Promise<PutOutcome> {
  try {
    return { type: 'ok', version: (await kv.put(key, value, { ifVersion: version, ...options })).version }
  } catch (error) {
    if (error instanceof ConditionFailedError) return { type: 'version', actualVersion: error.actualVersion }
    if (error instanceof OutcomeUnknownError) return { type: 'maybe' }
    // The deadline passed before the put was sent, so it was certainly not applied. The history check verifies that.
    if (error instanceof UnavailableError && options.timeoutMs !== undefined) return { type: 'unsent' }
    throw error
  }
}

/** Returns a key's value as a string and its version, which is 0 if the key is absent. */
export async function read(kv: KV, key: string): Promise<{ readonly value: string; readonly version: number }> {
  const entry = await kv.get(key)
  return entry === undefined ? { value: '', version: 0 } : { value: text(entry.value), version: entry.version }
}

export async function checkGet(kv: KV, key: string, value: string, version: number): Promise<void> {
  expect(await read(kv, key)).to.deep.equal({ value, version })
}

export interface PutCounts {
  ok: number
  maybe: number
}

/**
 * OnePut: repeats a conditional put with the latest known version until one is not rejected, and checks the key after
 * each attempt. Resolves to the last version read.
 */
export async function onePut(
  kv: KV,
  client: number,
  key: string,
  version: number,
  counts: PutCounts,
  options: WaitOptions,
): Promise<number> {
  let known = version
  for (;;) {
    const own = JSON.stringify({ id: client, number: known })
    const outcome = await putAt(kv, key, own, known, options)
    const found = await read(kv, key)
    // Another client may have overwritten the key, but the version right after the expected one must have this value.
    if (outcome.type === 'ok') {
      expect(outcome.version).to.equal(known + 1)
      expect(found.version).to.be.at.least(known + 1)
      if (found.version === known + 1) expect(found.value).to.equal(own)
    } else if (outcome.type === 'version') {
      expect(outcome.actualVersion, 'rejected although the version matched').not.to.equal(known)
    }
    known = found.version
    if (outcome.type === 'version' || outcome.type === 'unsent') continue
    counts[outcome.type]++
    return known
  }
}

/**
 * Runs `count` clients for the duration. Each polls `isDone` and finishes its current operation. The history is then
 * checked, including any operations that it already held.
 */
export async function withClients(
  lab: Lab,
  count: number,
  durationMs: number,
  work: (kv: KV, client: number, isDone: () => boolean) => Promise<void>,
  history = new History({ runtime: lab.runtime }),
): Promise<void> {
  const { runtime } = lab
  const endMs = runtime.nowMs() + (lab.durationMs ?? durationMs)
  const isDone = () => runtime.nowMs() >= endMs
  const run = async (client: number) =>
    work(recordHistory(await lab.createClient(), history, `${client}`), client, isDone)
  await Promise.all(Array.from({ length: count }, (_, client) => run(client)))
  assertLinearizable(history.operations)
}

/** CheckPutConcurrent: checks that each put was applied once. */
export function checkPutCounts(network: Lab['network'], version: number, { ok, maybe }: PutCounts): void {
  if (network === 'reliable') expect(maybe, 'outcomes unknown on a reliable network').to.equal(0)
  expect(version).to.be.within(ok, ok + maybe)
}

/**
 * Appends by a get and a conditional put, and resolves to the previous value. It appends exactly once, because after an
 * unknown outcome the element's presence shows whether the put was applied.
 */
export async function append(kv: KV, key: string, element: string, options: WaitOptions = {}): Promise<string> {
  for (;;) {
    const before = await read(kv, key)
    const at = before.value.indexOf(element)
    if (at !== -1) return before.value.slice(0, at)
    const outcome = await putAt(kv, key, before.value + element, before.version, options)
    if (outcome.type === 'ok') return before.value
  }
}

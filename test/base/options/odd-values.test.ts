/**
 * Passes odd values to every argument, field and option of every public call. A call may accept the value or reject it
 * with an error of the package, but no internal TypeError or RangeError may escape, and a rejected call leaves no file.
 */
import { readdir, rm } from 'node:fs/promises'
import { inspect } from 'node:util'
import { expect } from 'chai'
import type { Shape } from '../../../src/base/options/option-kinds.js'
import { QuorateError } from '../../../src/index.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed } from '../../support/seed.js'
import { type Call, calls, isLevelCall, opensDirectory } from './calls.js'
import { failureOf, useFixture } from './fixture.js'

const oddValues: readonly unknown[] = [
  ...[undefined, null, true, false, Symbol('symbol'), () => {}, () => 7, 7n, 2n ** 70n],
  ...[0, -1, 1.5, 2 ** 53, Number.NaN, Number.POSITIVE_INFINITY],
  ...['', '\0', '\ud800', '{}', 'x'.repeat(70_000), new Uint8Array(0), new Float64Array(1), new ArrayBuffer(1)],
  ...[{}, Object.create(null), { kind: 'files' }, { kind: 'kv' }, new Date(0), new Map(), new Set(['a'])],
  ...[[], [null], [7n], [Object.create(null)], new Array(1)],
]
/** How many of its cases a call gets. Other seeds try other cases, and `CASES` sets another number. */
const casesPerCall = Number(process.env['CASES'] ?? 120)

type Path = readonly (string | number)[]

function isPlain(value: unknown): value is Record<string, unknown> {
  return Array.isArray(value) || (value != null && Object.getPrototypeOf(value) === Object.prototype)
}

function pathsIn(value: unknown): Path[] {
  if (!isPlain(value)) return []
  return Object.keys(value).flatMap((name) => [[name], ...pathsIn(value[name]).map((path) => [name, ...path])])
}

function pathsOf(shape: Shape = {}): Path[] {
  return Object.entries(shape).flatMap(([name, { nestedShape }]) => [
    [name],
    ...pathsOf(nestedShape).map((path) => [name, ...path]),
  ])
}

function replaced(value: unknown, [name, ...rest]: Path, odd: unknown): unknown {
  if (name === undefined) return odd
  const copy = Object.assign(Array.isArray(value) ? [] : {}, value) as Record<string, unknown>
  copy[name] = replaced(copy[name], rest, odd)
  return copy
}

/** abstract-level reports wrong arguments as a TypeError or with a code. Ours have the store's error as their cause. */
function isExpected(call: Call, error: Error): boolean {
  // An error of the operating system names its cause, such as a file that does not exist.
  if (error instanceof QuorateError || 'syscall' in error) return true
  if (!isLevelCall(call)) return false
  const origin = error.stack?.split('\n').find((line) => /^\s+at .*(?:file:|node_modules)/.test(line))
  return error.cause instanceof QuorateError || origin?.includes('node_modules') === true
}

/** A function is valid here, and the call relies on what it returns, as it does on the methods of a transport. */
function implementsInterface({ name }: Call, path: Path): boolean {
  return path.at(-1) === 'openDatabase' || (name.endsWith('.backup') && path.join() === '0')
}

describe('odd values', () => {
  const fixture = useFixture()
  const seed = newSeed()

  for (const call of calls)
    it(`get a typed error from ${call.name}, or none (seed ${seed})`, async () => {
      const valid = call.argumentsOf(fixture())
      const options = valid.findLastIndex((value) => typeof value !== 'function')
      const paths = [...pathsIn(valid), ...pathsOf(call.shape).map((path) => [options, ...path])]
      const cases = paths
        .flatMap((path) => oddValues.map((odd) => ({ path, odd })))
        .filter(({ path, odd }) => !(typeof odd === 'function' && implementsInterface(call, path)))
        // An opening that times out goes on until it can be closed.
        .filter(
          ({ path, odd }) =>
            !(opensDirectory(call) && path.at(-1) === 'timeoutMs' && typeof odd === 'number' && odd >= 0),
        )
      const wrong: string[] = []
      for (const { path, odd } of new SeededRandom(seed, call.name).shuffle(cases).slice(0, casesPerCall)) {
        const values = replaced(call.argumentsOf(fixture()), path, odd) as unknown[]
        const error = await failureOf(() => call.run(fixture(), values))
        const description = `${path.join('.')} = ${inspect(odd, { maxStringLength: 9 })}: ${String(error).slice(0, 120)}`
        if (error !== undefined && !isExpected(call, error)) wrong.push(description)
        if (error === undefined && !opensDirectory(call) && !call.name.includes('Runner')) continue
        const files = await readdir('.')
        if (error !== undefined && files.length > 0) wrong.push(`a file is left after ${description}`)
        for (const file of files) await rm(file, { recursive: true, force: true })
      }
      expect(wrong).to.deep.equal([])
    })
})

/** Runs the test suite that abstract-level publishes, with tape, and counts the results. */
import { createRequire } from 'node:module'

const require = createRequire(import.meta.url)

/** An event in tape's stream: the start of a test, an assertion, or an end. */
interface Row {
  readonly type: 'test' | 'assert' | 'end'
  readonly id?: number
  readonly test?: number
  readonly name?: string
  readonly ok?: boolean
  readonly skip?: boolean
  readonly error?: Error
}

interface Harness {
  createStream(options: { objectMode: true }): NodeJS.ReadableStream
}

export interface SuiteTotals {
  readonly tests: number
  readonly assertions: number
  readonly failed: number
  readonly seconds: number
}

export interface SuiteRun {
  /** Returns a new, empty, unopened database on each call. */
  readonly factory: (options?: object) => unknown
  readonly onFailure: (test: string, assertion: string, error: Error | undefined) => void
}

// abstract-level's suite has no types, and those of tape are in a separate package.
type Suite = (options: { readonly test: Harness; readonly factory: SuiteRun['factory'] }) => void

/** Resolves when the last test has ended. */
export async function runLevelSuite({ factory, onFailure }: SuiteRun): Promise<SuiteTotals> {
  const { createHarness } = require('tape') as { createHarness(): Harness }
  const suite = require('abstract-level/test') as Suite
  const startedMs = performance.now()
  const harness = createHarness()
  const rows = harness.createStream({ objectMode: true })
  suite({ test: harness, factory })
  const names = new Map<number, string>()
  let tests = 0
  let assertions = 0
  let failed = 0
  // This is a legacy stream, which is not async iterable.
  rows.on('data', (row: Row) => {
    if (row.type === 'test') {
      tests++
      names.set(row.id!, row.name!)
    } else if (row.type === 'assert' && !row.skip) {
      assertions++
      if (row.ok) return
      failed++
      onFailure(names.get(row.test!) ?? '', row.name ?? '', row.error)
    }
  })
  await new Promise((resolve) => rows.on('end', resolve))
  return { tests, assertions, failed, seconds: (performance.now() - startedMs) / 1000 }
}

/** Small helpers that the tests of transactions share. */
import { expect } from 'chai'
import type { QuorateError } from '../../../src/index.js'

export const text = (bytes: Uint8Array) => Buffer.from(bytes).toString()

export async function collect<Item>(items: AsyncIterable<Item>) {
  const all: Item[] = []
  for await (const item of items) all.push(item)
  return all
}

export function failureOf(call: Promise<unknown>): Promise<QuorateError> {
  return call.then(
    () => expect.fail('Expected the call to fail'),
    (error) => error,
  )
}

/** Resolves to `ok`, or to the code of the error. */
export const outcomeOf = (call: Promise<unknown>): Promise<string> =>
  call.then(
    () => 'ok',
    ({ code }) => code,
  )

/** A promise that the test resolves. */
export function gate() {
  let open = () => {}
  const opened = new Promise<void>((resolve) => {
    open = resolve
  })
  return { open, opened }
}

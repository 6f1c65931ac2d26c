/** Measures the cost of calls in store operations, which do not depend on the speed of the machine. */
import type { KV } from '../../src/kv/kv.js'

/** From now on, counts each request to these stores, and each entry that a scan returns or `getMany` asks for. */
export function countOperations(...stores: readonly KV[]): () => number {
  let count = 0
  for (const kv of stores) {
    for (const name of ['get', 'getMany', 'put', 'delete', 'txn', 'batch', 'watch'] as const) {
      const method = kv[name]
      kv[name] = (...args: unknown[]) => {
        count += name === 'getMany' ? (args[0] as unknown[]).length : 1
        return Reflect.apply(method, kv, args)
      }
    }
    const scan = kv.scan.bind(kv)
    kv.scan = async function* (options) {
      count++
      for await (const entry of scan(options)) {
        count++
        yield entry
      }
    }
  }
  return () => count
}

/** Starts all calls in one tick. */
export function burst<Result>(calls: number, call: (index: number) => Promise<Result>): Promise<Result[]> {
  return Promise.all(Array.from({ length: calls }, (_, index) => call(index)))
}

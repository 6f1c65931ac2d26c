/**
 * Checks fencing tokens for a resource outside the store: a token lower than the highest one seen is rejected.
 *
 * A resource that is able to should instead store the highest token itself, next to the data, and compare tokens
 * atomically with each write.
 */

import { ConditionFailedError, InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { store, waitShape } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, checkSurplus, noOptions } from '../base/options/options.js'
import type { KV, WaitOptions } from '../kv/kv.js'

/** Checks fencing tokens on behalf of a resource that cannot check them itself. Create one with `createFence`. */
export interface TokenFence {
  /**
   * Records this token and resolves, unless a higher token has been seen. In that case it rejects with
   * `ConditionFailedError` (code `FENCED`), whose `actualRevision` is the highest token. Call it immediately before the
   * write, because a write that has passed the check can still arrive late.
   */
  check(token: bigint, options?: WaitOptions): Promise<void>
}

/**
 * Creates a fence that keeps the highest token for `resource` in the store. Throws `InvalidArgumentError` if `resource`
 * is empty.
 *
 * @example
 * import { writeFile } from 'node:fs/promises'
 *
 * const fence = createFence(store.kv, 'report file')
 * await store.lock('report').run(async ({ token }) => {
 *   const report = `${await store.kv.count({ prefix: 'orders/' })} orders`
 *   await fence.check(token)
 *   await writeFile('report.txt', report)
 * })
 */
export function createFence(kv: KV, resource: string): TokenFence {
  checkSurplus('createFence', 2, arguments)
  checkArgument('kv', kv, store)
  if (typeof resource !== 'string' || resource === '')
    throw new InvalidArgumentError(`Expected \`resource\` to be a non-empty string, got ${describe(resource)}`)
  const key = `quorate/fence/${resource}`
  return {
    async check(token, rawOptions = noOptions) {
      checkSurplus('fence.check', 2, arguments)
      const options = checkOptions(waitShape, rawOptions)
      if (typeof token !== 'bigint')
        throw new InvalidArgumentError(
          `Expected \`token\` to be a lock's fencing token (a bigint), got ${describe(token)}`,
        )
      await kv.update(
        key,
        (current) => {
          const highest = current === undefined ? 0n : BigInt(Buffer.from(current.value).toString())
          if (token < highest)
            throw new ConditionFailedError(
              `Fencing token ${token} is stale: "${resource}" has already seen token ${highest}`,
              current?.version ?? 0,
              Number(highest),
              { code: 'FENCED', key: Buffer.from(key) },
            )
          return token === highest ? undefined : `${token}`
        },
        options,
      )
    },
  }
}

/**
 * createFence: the check of fencing tokens for what is outside the store: refuse whoever comes with a smaller token
 * than the greatest that was seen. A resource that can do so keeps that number itself, beside what it guards, and
 * compares in the step in which it writes.
 */
import { ConditionFailedError, InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { checkOptions, noOptions, optionTable } from '../base/options/options.js'
import type { KV, WaitOptions } from '../engine/kv/kv.js'

export interface TokenFence {
  /**
   * Resolves when no greater token was seen, and remembers this one. Otherwise rejects with ConditionFailedError
   * `FENCED`; its `actualRevision` is the greatest. Call it right before the write: what was let through and is late
   * still arrives.
   */
  check(token: bigint, options?: WaitOptions): Promise<void>
}

/**
 * @example
 * const fence = createFence(node.kv, 'reports folder')
 * await node.lock('report').run(async ({ fence: token }) => {
 *   const report = await makeReport()
 *   await fence.check(token)
 *   await upload(report)
 * })
 */
export function createFence(kv: KV, resource: string): TokenFence {
  if (typeof resource !== 'string' || resource === '')
    throw new InvalidArgumentError(`Expected \`resource\` to be a text that is not empty, got ${describe(resource)}`)
  return {
    async check(token, given = noOptions) {
      const options = checkOptions(optionTable.wait, given)
      if (typeof token !== 'bigint')
        throw new InvalidArgumentError(`Expected \`token\` to be that of a lock, a bigint, got ${describe(token)}`)
      await kv.update(
        `quorate/fence/${resource}`,
        (current) => {
          const greatest = current === undefined ? 0n : BigInt(Buffer.from(current.value).toString())
          if (token < greatest)
            throw new ConditionFailedError(
              `token ${token} is older than ${greatest}, which "${resource}" has seen`,
              current?.version ?? 0,
              Number(greatest),
              { code: 'FENCED' },
            )
          return token === greatest ? undefined : `${token}`
        },
        options,
      )
    },
  }
}

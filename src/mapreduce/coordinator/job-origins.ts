/**
 * JobOrigins keeps a built-in job and an application's job of the same name from being mixed in one run. An application
 * may register its own `word-count` on its nodes, while other nodes have only the built-in one.
 *
 * Invariant: the application's job runs if any node that responds has it. The choice is made once, and is in the job's
 * record before any finished task is.
 */
import { isDeepStrictEqual } from 'node:util'
import { builtInJobs } from '../api/built-in-jobs.js'
import { stagesOf } from '../api/job-options.js'
import { Method } from '../protocol/methods.js'
import { originsReply, originsRequest } from '../protocol/task-messages.js'
import type { CoordinatorOptions } from './coordinator-options.js'

type Origins = ReturnType<typeof originsReply.decode>

export class JobOrigins {
  readonly #options: CoordinatorOptions
  /** The jobs of this run that have the name of a built-in job. */
  readonly #names: readonly string[]
  /** Those of `#names` for which the application's job runs. Undefined until that is decided. */
  #replaced: readonly string[] | undefined
  #survey: Promise<Origins[]> | undefined

  constructor(options: CoordinatorOptions) {
    this.#options = options
    this.#names = stagesOf(options.job)
      .map(({ job }) => job)
      .filter((name) => Object.hasOwn(builtInJobs, name))
    this.#replaced = options.record?.history.replacedJobs
  }

  /** Whether the node has the same jobs as the others in this run. Rejects if the node does not respond. */
  async admits(address: string): Promise<boolean> {
    if (this.#names.length === 0) return true
    this.#survey ??= this.#replaced === undefined ? this.#requestFromAll() : Promise.resolve([])
    const [own, others] = await Promise.all([this.#request(address), this.#survey])
    if (this.#replaced === undefined) {
      const known = [own, ...others]
      if (!known.some(({ runsTasks }) => runsTasks)) return true
      this.#replaced = this.#names.filter((name) => known.some(({ replaced }) => replaced.includes(name)))
      this.#options.record?.note({ replacedJobs: this.#replaced })
    }
    return isDeepStrictEqual(own.replaced, this.#replaced)
  }

  async #requestFromAll(): Promise<Origins[]> {
    const { messenger, peers } = this.#options
    const addresses = new Set([messenger.address, ...peers().map(({ address }) => address)])
    const replies = await Promise.all([...addresses].map((address) => this.#request(address).catch(() => undefined)))
    return replies.filter((reply) => reply !== undefined)
  }

  async #request(address: string): Promise<Origins> {
    const { messenger, timing } = this.#options
    const payload = originsRequest.encode({ jobs: this.#names })
    // The timeout is short because an unreachable node delays the start of the job by this much.
    const options = { timeoutMs: timing.nodeTimeoutMs / 2 }
    return originsReply.decode(await messenger.request(address, Method.origins, payload, options))
  }
}

/**
 * Checks two properties of the requests that a transaction sends outside the log. A caller would see their violation
 * only under timings that are too rare to rely on.
 *
 * - X7: A call keeps its ticket for all its reservations, which is what keeps it from starving.
 * - X8: A validation fails if one of its keys was written since it was read, even if the key is absent again, or if
 *   a prepared part that will write the key holds its lock for the whole request.
 */
import { Contender } from '../../../src/shard/client/transactions/contender.js'
import { TransactionRequests } from '../../../src/shard/client/transactions/requests.js'
import type { ViolationCode } from '../../violation.js'
import type { Seams } from '../seams.js'
import type { World } from '../world.js'
import type { NodeInvariants } from './checker.js'

export function observeTransactionRequests(
  seams: Seams,
  checker: NodeInvariants,
  world: World,
  violation: (invariant: ViolationCode, message: string) => void,
): void {
  // Each call has its own `remaining` function.
  const tickets = new WeakMap<object, number>()
  seams.replace(Contender, 'awaitTurn', (awaitTurn) => {
    return function (access, attemptMs, remaining) {
      const { number } = this.ticket
      const first = tickets.get(remaining) ?? number
      if (first !== number) violation('X7', `A call with ticket ${first} reserves with ticket ${number}`)
      tickets.set(remaining, first)
      return awaitTurn.call(this, access, attemptMs, remaining)
    }
  })
  seams.replace(TransactionRequests, 'validate', (validate) => {
    return async function (group, validation, options) {
      // A side machine has logs of its own.
      if (world.current === null) return validate.call(this, group, validation, options)
      const { writes, steps } = checker.group(group).reference
      const { shards, reads } = validation
      const writers = () =>
        shards
          .flatMap((shard) => steps.at(shard).parts)
          .filter((part) => part.writes.some((write) => reads.some(({ name }) => name === write.name)))
      const isStale = reads.some(({ name, index }) => (writes.get(name)?.at(-1)?.index ?? 0) > index)
      const writersBefore = writers()
      const verdict = await validate.call(this, group, validation, options)
      if (verdict === null && (isStale || writers().some((part) => writersBefore.includes(part))))
        violation(
          'X8',
          `Group ${group} accepts ${JSON.stringify(reads)}, despite a ${isStale ? 'later write' : 'lock'}`,
        )
      return verdict
    }
  })
}

/** The counters of one task, which also carry the task's warnings to the coordinator. */

import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { checkSurplus } from '../../base/options/options.js'
import { quote } from '../../base/values/raw-text.js'
import { checkWellFormed } from '../../base/values/value-check.js'
import { warningPrefix } from '../api/counters.js'
import type { Counter } from '../api/job.js'
import { limits } from '../api/limits.js'
import { addWarning } from '../util/warnings.js'

export class TaskCounters {
  readonly #warnings: string[] = []
  readonly #sums = new Map<string, number>()

  counter(name: string): Counter {
    if (typeof name !== 'string' || name === '' || name.length > 200)
      throw new InvalidArgumentError(`A counter needs a name of 1 to 200 characters, got ${describe(name)}`)
    if (!this.#sums.has(name)) {
      checkWellFormed(name, `The name of counter ${quote(name)}`)
      if (name.startsWith(warningPrefix))
        throw new InvalidArgumentError(`The name of counter ${quote(name)} must not start with a NUL character`)
      if (this.#sums.size >= limits.maxCounters)
        throw new InvalidArgumentError(`A job has at most ${limits.maxCounters} counters, so "${name}" cannot be added`)
      this.#sums.set(name, 0)
    }
    return {
      add: (...args) => {
        checkSurplus('counter.add', 1, args)
        const amount = args[0]
        if (!Number.isFinite(amount))
          throw new InvalidArgumentError(`Counter ${name}: ${describe(amount)} is not a finite number`)
        const sum = (this.#sums.get(name) ?? 0) + amount
        if (!Number.isFinite(sum))
          throw new InvalidArgumentError(`Counter ${name}: the sum exceeds the largest number: count in a larger unit`)
        this.#sums.set(name, sum)
      },
    }
  }

  /** Stores a warning as a counter. Its name starts with a character that no name of a user's counter starts with. */
  warn(text: string): void {
    if (this.#sums.size < limits.maxCounters && addWarning(this.#warnings, text))
      this.#sums.set(`${warningPrefix}${text}`.slice(0, 1000), 1)
  }

  sums(): Record<string, number> {
    return Object.fromEntries(this.#sums)
  }
}

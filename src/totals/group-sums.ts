/**
 * GroupSums holds the sums of one group, and encodes them.
 *
 * Invariant: the sums depend only on the contributions that the group has now. Each sum therefore counts its amounts,
 * so that it disappears with the last one, and is a number again when the last bigint has gone.
 */
import { asBuffer } from '../base/bytes.js'
import { type Counted, maxAmounts } from './contribution.js'

interface Sum {
  total: bigint
  amounts: number
  bigints: number
}

type Stored = [values: number, isList: boolean, sums: [name: string, total: string, amounts: number, bigints: number][]]

export class GroupSums {
  /** The number of values in the group. */
  values = 0
  isList = false
  readonly #sums = new Map<string, Sum>()

  constructor(bytes?: Uint8Array) {
    if (bytes === undefined) return
    const [values, isList, sums] = JSON.parse(asBuffer(bytes).toString()) as Stored
    this.values = values
    this.isList = isList
    for (const [name, total, amounts, bigints] of sums) this.#sums.set(name, { total: BigInt(total), amounts, bigints })
  }

  /** Whether the group would stay within its number of sums. */
  hasRoomFor({ amounts }: Counted): boolean {
    if (this.#sums.size + amounts.length <= maxAmounts) return true
    return this.#sums.size + amounts.filter(([name]) => !this.#sums.has(name)).length <= maxAmounts
  }

  /** Adds a contribution, or with a `sign` of -1 subtracts one that was added. */
  add({ amounts, isList }: Counted, sign: 1 | -1): void {
    this.values += sign
    if (sign > 0) this.isList = isList
    for (const [name, amount] of amounts) {
      const sum = this.#sums.get(name) ?? { total: 0n, amounts: 0, bigints: 0 }
      sum.total += sign > 0 ? BigInt(amount) : -BigInt(amount)
      sum.amounts += sign
      if (typeof amount === 'bigint') sum.bigints += sign
      if (sum.amounts === 0) this.#sums.delete(name)
      else this.#sums.set(name, sum)
    }
  }

  encode(): string {
    const sums = [...this.#sums].map(([name, { total, amounts, bigints }]) => [name, `${total}`, amounts, bigints])
    return JSON.stringify([this.values, this.isList, sums])
  }

  /** Returns the sums by name. It throws the result of `overflow` for a sum of numbers that no number can hold. */
  toObject(overflow: (name: string, total: bigint) => Error): Record<string, number | bigint> {
    const resultOf = (name: string, { total, bigints }: Sum) => {
      if (bigints > 0) return total
      if (!Number.isSafeInteger(Number(total))) throw overflow(name, total)
      return Number(total)
    }
    return Object.fromEntries([...this.#sums].map(([name, sum]) => [name, resultOf(name, sum)]))
  }
}

/** TotalsHandle implements the calls of `Totals`: it checks their arguments, and decodes the groups that they read. */
import { toLatin1 } from '../base/bytes.js'
import { ClosedError, InvalidArgumentError, RefusedError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { waitShape } from '../base/options/option-kinds.js'
import { checkOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import { sharedController } from '../base/signals.js'
import { warnOnce } from '../base/warn-once.js'
import { limitOf } from '../kv/calls/ranges.js'
import type { KeyValue, WaitOptions } from '../kv/kv.js'
import { kvShapes } from '../kv/option-shapes.js'
import { checkBoundTypes, partsOf, type TypedKeys } from '../view/bound-types.js'
import { describeParts } from '../view/format.js'
import { type Bounds, decodeParts, encodeParts, rangeOfParts } from '../view/key-parts.js'
import { type Positioned, type PositionScan, readStoredPage } from '../view/paging.js'
import type { TotalsRecord } from '../view/stored-totals.js'
import type { Page, PageOptions } from '../view/types.js'
import { maxGroupBytes } from './contribution.js'
import type { Declaration } from './declaration.js'
import { ownRecordOf, recordKeyOf, subjectOf } from './definition.js'
import { GroupSums } from './group-sums.js'
import { maxShapes, shapeOf } from './ledger.js'
import type { Read } from './reader.js'
import { statusOfTotals } from './status.js'
import type { Sums, Totals, TotalsEntry, TotalsReadOptions, TotalsScanOptions, TotalsStatus } from './types.js'

const groupsPerRead = 1000

export class TotalsHandle<Group, Added> implements Totals<Group, Added> {
  readonly name: string
  readonly #declaration: Declaration
  readonly #onClose: () => void
  readonly #closed = sharedController()
  readonly #foundTypes = new Set<string>()

  constructor(declaration: Declaration, onClose: () => void) {
    this.name = declaration.definition.name
    this.#declaration = declaration
    this.#onClose = onClose
  }

  #call<Result>(options: TotalsReadOptions, work: (read: Read) => Promise<Result>): Promise<Result> {
    const { consistency = 'linearizable' } = options
    if (consistency !== 'linearizable' && consistency !== 'stale')
      throw new InvalidArgumentError(
        `Expected \`consistency\` to be linearizable or stale, got ${describe(consistency)}`,
      )
    return this.#declaration.call(options, { isStale: consistency === 'stale', closed: this.#closed.signal }, work)
  }

  async get(group: Group, rawOptions?: TotalsReadOptions): Promise<Sums<Added> | undefined> {
    const options = checkOptions(kvShapes.totalsRead, rawOptions)
    const encoded = encodeParts(group)
    if (encoded === '' || encoded.length > maxGroupBytes)
      throw new InvalidArgumentError(`Expected \`group\` to have at least one part, and at most ${maxGroupBytes} bytes`)
    const { record, entry } = await this.#call(options, (read) => this.#declaration.reader.read(encoded, read))
    if (entry !== undefined) return this.#sumsOf(group, new GroupSums(entry.value))
    this.#checkShape(record, group)
    return undefined
  }

  async *scan(rawOptions?: TotalsScanOptions<Group>): AsyncGenerator<TotalsEntry<Group, Added>, void, void> {
    const options = checkOptions(kvShapes.totalsScan, rawOptions)
    const range = { ...rangeOfParts(options), reverse: options.reverse ?? false, limit: limitOf(options) }
    for await (const [, entry] of this.#scan(range, options)) yield this.#decode(entry)
  }

  async page(rawOptions?: PageOptions<Group> & TotalsReadOptions): Promise<Page<TotalsEntry<Group, Added>>> {
    const options = checkOptions(kvShapes.totalsPage, rawOptions)
    const scan = (range: PositionScan) => this.#scan(range, options)
    const listing = { ...rangeOfParts(options), scope: this.#declaration.definition.root, base: '', scan }
    const page = await readStoredPage(listing, options)
    return { ...page, entries: page.entries.map((entry) => this.#decode(entry)) }
  }

  async *#scan(range: PositionScan, options: Bounds & TotalsReadOptions): AsyncGenerator<Positioned, void, void> {
    const { reverse } = range
    let { gte, limit: remaining } = range
    let lt = range.lt!
    for (let isFirst = true; remaining > 0; isFirst = false) {
      const limit = Math.min(remaining, groupsPerRead)
      const entries = await this.#call(options, async (read) => {
        const { record, entries } = await this.#declaration.reader.readRange({ gte, lt, reverse, limit }, read)
        if (isFirst) await this.#checkBounds(options, record, entries[0], read)
        return entries
      })
      for (const entry of entries) yield [toLatin1(entry.key), entry]
      if (entries.length < limit) return
      remaining -= limit
      if (reverse) lt = toLatin1(entries.at(-1)!.key)
      else gte = `${toLatin1(entries.at(-1)!.key)}\0`
    }
  }

  #checkBounds(bounds: Bounds, record: TotalsRecord, first: KeyValue | undefined, read: Read): Promise<void> {
    const { definition, reader } = this.#declaration
    const keys: TypedKeys = {
      describe: () => subjectOf(definition),
      code: 'INVALID_ARGUMENT',
      found: this.#foundTypes,
      firstIn: async (range) => decodeParts((await reader.firstGroup(record, range, read)) ?? ''),
      onDoubt: (problem) => warnOnce('QUORATE_TOTALS', problem),
    }
    return checkBoundTypes(keys, bounds, { first: first && decodeParts(toLatin1(first.key)) })
  }

  /** Groups may have parts of several types and numbers, so a group whose shape none has had is only doubtful. */
  #checkShape({ shapes }: TotalsRecord, group: unknown): void {
    const own = shapeOf(partsOf(group))
    if (shapes.length === 0 || shapes.length === maxShapes || shapes.includes(own)) return
    warnOnce(
      'QUORATE_TOTALS',
      `the groups of the ${subjectOf(this.#declaration.definition)} have the parts [${shapes[0]}], but a read has [${own}]. Parts of different types never match, and only a scan selects groups by their first parts`,
    )
  }

  #decode({ key, value }: KeyValue): TotalsEntry<Group, Added> {
    const [parts, sums] = [decodeParts(toLatin1(key))!, new GroupSums(value)]
    const group = (sums.isList ? parts : parts[0]) as Group
    return { key: group, value: this.#sumsOf(group, sums) }
  }

  #sumsOf(group: Group, sums: GroupSums): Sums<Added> {
    const overflow = (name: string, total: bigint) =>
      new RefusedError(
        'TOTALS_OVERFLOW',
        `The sum ${JSON.stringify(name)} of the group ${describeParts(group)} in the ${subjectOf(this.#declaration.definition)} is ${total}, which a number cannot hold exactly: return that amount as a bigint, in totals with a new name`,
      )
    return sums.toObject(overflow) as Sums<Added>
  }

  async status(rawOptions?: WaitOptions): Promise<TotalsStatus> {
    const { definition } = this.#declaration
    const { kv } = definition
    return this.#call(checkOptions(waitShape, rawOptions), async ({ signal }) => {
      const wait = { signal, timeoutMs: Number.POSITIVE_INFINITY }
      return statusOfTotals(kv, ownRecordOf(definition, await kv.get(recordKeyOf(definition), wait)), wait)
    })
  }

  async close(): Promise<void> {
    if (this.#closed.signal.aborted) return
    this.#closed.abort(new ClosedError(`The ${subjectOf(this.#declaration.definition)} are closed`))
    this.#onClose()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

publicMethods(TotalsHandle.prototype)

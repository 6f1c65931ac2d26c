/**
 * StoreTotals implements `store.totals()`, and owns the declarations of one store. Their elections share one lease and
 * one watch.
 *
 * Invariants:
 * 1. A function takes part in an election only after it has been compared with the stored contributions.
 * 2. Of the functions that this store has declared for the same totals, only the latest takes part. An earlier one
 *    would otherwise keep a corrected one from ever being elected.
 */
import { isAsyncFunction } from 'node:util/types'
import { fromLatin1 } from '../base/bytes.js'
import { ClosedError, InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { callback, string, waitShape } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions } from '../base/options/options.js'
import { sharedController, whenAborted } from '../base/signals.js'
import type { KV, WaitOptions } from '../kv/kv.js'
import { createLocks, type Locks } from '../lock/index.js'
import { ownPrefix, totalsPrefix } from '../protocol/keys/reserved-keys.js'
import { hasEmptyTag } from '../protocol/keys/sharding.js'
import { declarationOf } from '../view/declaration.js'
import { KeyKind, parseTotalsRecord, type TotalsRecord, totalsBaseOf, totalsRootOf } from '../view/stored-totals.js'
import { digestOf } from '../view/user-functions.js'
import { maxGroupBytes } from './contribution.js'
import { Declaration, electionTtlMs } from './declaration.js'
import { type Definition, newBuild, randomId } from './definition.js'
import { checkValues } from './function-check.js'
import { TotalsHandle } from './handle.js'
import type { Totals } from './types.js'

/** A closure, a helper or a schema can change while the function's text stays the same, so some values are always checked. */
const sampledValues = 100

export class StoreTotals {
  readonly #kv: KV
  readonly #closed = sharedController()
  /** The declarations by root. The last one that is confirmed is the candidate. */
  readonly #declarations = new Map<string, Declaration[]>()
  readonly #confirmed = new WeakSet<Declaration>()
  #locks: Locks | undefined

  constructor(kv: KV) {
    this.#kv = kv
    const closing = kv.context.closing
    if (closing !== undefined) whenAborted(closing, () => this.#closed.abort(closing.reason))
  }

  async open<Group, Added>(
    view: unknown,
    name: string,
    totalsOf: unknown,
    rawOptions?: WaitOptions,
  ): Promise<Totals<Group, Added>> {
    const options = checkOptions(waitShape, rawOptions)
    const declared = this.#check(view, name, totalsOf)
    this.#closed.signal.throwIfAborted()
    const record = await this.#openRecord(declared, options)
    const definition = { ...declared, id: record.id }
    if (record.served !== null)
      await checkValues({ definition, generation: record.served, wait: options }, sampledValues)
    this.#closed.signal.throwIfAborted()
    const declaration = this.#declare(definition, record)
    declaration.users++
    const handle = new TotalsHandle<Group, Added>(declaration, () => {
      if (--declaration.users === 0) declaration.end(new ClosedError('The totals are closed'))
    })
    try {
      await declaration.step(options, async (read) => {
        await declaration.reader.confirm(record, read.signal)
        this.#confirmed.add(declaration)
        this.#elect(declared.root, declaration)
        if (record.served === null) await declaration.reader.untilBuilt(read)
      })
    } catch (error) {
      await handle.close()
      throw error
    }
    return handle
  }

  #check(view: unknown, name: string, totalsOf: unknown): Omit<Definition, 'id'> {
    const kv = this.#kv
    const declaration = declarationOf(view)
    if (declaration?.kv.context !== kv.context)
      throw new InvalidArgumentError(
        `Expected \`view\` to be a view of this store, as \`store.kv.view()\` returns it, got ${declaration ? 'one of another store' : describe(view)}`,
      )
    checkArgument('name', name, string)
    checkArgument('totalsOf', totalsOf, callback)
    if (isAsyncFunction(totalsOf))
      throw new InvalidArgumentError('Expected `totalsOf` to be synchronous, got an async function')
    if (name === '' || !name.isWellFormed())
      throw new InvalidArgumentError(`Expected \`name\` to be a non-empty, well-formed string, got ${describe(name)}`)
    const { format } = declaration
    const { prefix } = format
    if (ownPrefix.startsWith(prefix) || prefix.startsWith(ownPrefix) || prefix.includes('\0') || hasEmptyTag(prefix))
      throw new InvalidArgumentError(
        `The view ${JSON.stringify(prefix)} cannot have totals: choose a prefix that contains no zero byte and no empty {}, and does not overlap "${ownPrefix}", where totals are stored`,
      )
    const mapping = { format, totalsOf: totalsOf as Definition['totalsOf'] }
    const root = totalsRootOf(format.encodedPrefix, name)
    const countDeclared = () => this.#declarations.size
    return {
      ...mapping,
      kv,
      runtime: kv.context.runtime,
      name,
      root,
      digest: digestOf(mapping.totalsOf),
      countDeclared,
    }
  }

  async #openRecord(declared: Omit<Definition, 'id'>, options: WaitOptions): Promise<TotalsRecord> {
    const { kv, runtime, root, format, name } = declared
    const build = newBuild(declared)
    // This fails unless the keys of all groups fit into the store.
    await kv.get(fromLatin1(totalsBaseOf(root, build.generation, KeyKind.group) + 'x'.repeat(maxGroupBytes)), options)
    const record: TotalsRecord = { view: format.prefix, name, id: randomId(runtime), write: '', served: null, ...build }
    const key = fromLatin1(root)
    // A client that may only read can open totals that exist.
    return parseTotalsRecord((await kv.get(key, options)) ?? (await kv.getOrPut(key, JSON.stringify(record), options)))!
  }

  #declare(definition: Definition, record: TotalsRecord): Declaration {
    const { root, id, digest } = definition
    const all = this.#declarations.getOrInsertComputed(root, () => [])
    const existing = all.find((each) => each.definition.id === id && each.definition.digest === digest)
    if (existing !== undefined) return existing
    this.#locks ??= createLocks(this.#kv, { prefix: totalsPrefix, session: { ttlMs: electionTtlMs } })
    const declaration = new Declaration(definition, record, this.#locks)
    all.push(declaration)
    const leave = whenAborted(this.#closed.signal, () => declaration.end(this.#closed.signal.reason))
    whenAborted(declaration.signal, () => {
      leave()
      all.splice(all.indexOf(declaration), 1)
      if (all.length === 0) this.#declarations.delete(root)
      else if (!this.#closed.signal.aborted)
        this.#elect(
          root,
          all.findLast((each) => this.#confirmed.has(each)),
        )
    })
    return declaration
  }

  #elect(root: string, candidate: Declaration | undefined): void {
    for (const each of this.#declarations.get(root) ?? []) each.setCandidate(each === candidate)
  }

  /** Ends all declarations, and releases their locks, so that another process takes over at once. */
  async close(): Promise<void> {
    this.#closed.abort(new ClosedError('The store is closed'))
    await this.#locks?.close()
  }
}

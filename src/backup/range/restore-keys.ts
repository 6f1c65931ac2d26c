/**
 * Implements `restoreKeys` (node/offline.ts): it reads the range from a backup, compares it with a snapshot of the
 * store, and writes the differences.
 *
 * Invariants:
 * 1. Nothing is written before the whole backup has been verified and the whole range has been compared and checked. A
 *    dry run is the same call up to that point.
 * 2. An index is maintained by each write, or has been reset before the first. A build that begins meanwhile guards its
 *    view, which makes the call fail.
 * 3. No key is deleted for its absence from the backup before all puts are done. A call whose puts are refused
 *    therefore does not empty the range.
 * 4. The call keeps no state in the store, so a repetition is an ordinary call.
 * 5. The range contains no key of a lock, a job, an index or a queue. Their revisions and versions have a meaning,
 *    which a put cannot restore.
 */
import type { RestoreSource } from '../../base/archive-types.js'
import { inBackground } from '../../base/background.js'
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, RefusedError } from '../../base/errors.js'
import { linkSignals, signalOf, unlessAborted } from '../../base/signals.js'
import { rangeOf } from '../../kv/calls/ranges.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { OpenSnapshot } from '../../kv/snapshots/open-snapshot.js'
import type { SavedEntry } from '../../protocol/entries/saved-entry.js'
import { contains, type TextRange } from '../../protocol/keys/footprint.js'
import { isCatalogName, ownPrefix } from '../../protocol/keys/reserved-keys.js'
import { forEachChunk } from '../../view/chunks.js'
import { declarationOf } from '../../view/declaration.js'
import type { StoreBounds, ViewFormat } from '../../view/format.js'
import { type Catalog, currentRecords, describeView, emptyCatalog, parseCatalog } from '../../view/indexes/catalog.js'
import { buildIndexes } from '../../view/indexes/index-build.js'
import { viewPrefixOf } from '../../view/indexes/index-layout.js'
import { IndexSet } from '../../view/indexes/index-set.js'
import { indexedViewsIn, resetIndexes } from '../../view/indexes/stored-indexes.js'
import type { Bounds } from '../../view/key-parts.js'
import { checkViewBounds, probeOf } from '../../view/range-reads.js'
import { BackupReader, type RestoreInput } from '../input.js'
import { type BackupSummary, checkNotInFuture, verify } from '../restore.js'
import { writeIndexed, writePlain } from './apply.js'
import { IndexCheck } from './index-check.js'
import { compare, type Outcome, Plan, pairsOf, writeOf } from './plan.js'
import { type NamedEntry, SortedEntries } from './sorted-entries.js'
import type { RestoreKeysOptions, RestoreKeysProgress, RestoreKeysSummary } from './types.js'

type Options = RestoreKeysOptions & Bounds

export async function restoreKeys(
  storeOrView: object,
  input: RestoreInput,
  options: Options,
): Promise<RestoreKeysSummary> {
  const target = targetOf(storeOrView, options)
  using limited = signalOf(options, target.kv.context.runtime, 'The keys were not restored')
  using linked = linkSignals([limited.signal, target.kv.context.closing])
  const { signal } = linked
  const { settling } = target.kv.context.clock
  try {
    if (settling !== undefined) await unlessAborted(settling, signal)
    return await new RangeRestore(target, options, signal).run(input)
  } catch (error) {
    // An aborted write reports an unknown outcome, which does not matter to a call that can be repeated.
    signal.throwIfAborted()
    throw error
  }
}

class RangeRestore {
  readonly #target: Target
  readonly #options: Options
  readonly #wait: { readonly signal: AbortSignal }
  readonly #saved = new SortedEntries()
  readonly #puts = new Plan()
  readonly #deletes = new Plan()
  readonly #counts = { added: 0, changed: 0, deleted: 0, unchanged: 0, skipped: 0, expired: 0 }
  /** The views of the range that have indexes in the backup. */
  readonly #savedViews: string[] = []
  /** The views whose indexes the plan's puts bypass. */
  readonly #bypassed = new Set<string>()
  /** The time from which the TTLs count, unless their age is ignored. */
  #takenAtMs: number | undefined

  constructor(target: Target, options: Options, signal: AbortSignal) {
    this.#target = target
    this.#options = options
    this.#wait = { signal }
  }

  async run(input: RestoreInput): Promise<RestoreKeysSummary> {
    const { kv, format, set, bounds } = this.#target
    try {
      const summary = await this.#read(input)
      if (format) await checkViewBounds(probeOf(kv), format, { ...this.#options, ...this.#wait }, { deletes: true })
      const views = await indexedViewsIn(kv, bounds, this.#wait)
      for (const view of this.#savedViews) views.getOrInsert(view, emptyCatalog)
      const catalog = (set && views.get(set.format.encodedPrefix)) ?? emptyCatalog
      if (set !== undefined) views.delete(set.format.encodedPrefix)
      await this.#compare(catalog, views)
      const { added, changed, deleted } = this.#counts
      if (!this.#options.dryRun && added + changed + deleted > 0) await this.#write(catalog)
      return { ...summary, ...this.#counts, unbuiltViews: this.#unbuiltOf(views) }
    } finally {
      await Promise.all([this.#saved.close(), this.#puts.close(), this.#deletes.close()])
    }
  }

  #unbuiltOf(views: ReadonlyMap<string, Catalog>): string[] {
    const isBuilt = (catalog: Catalog) =>
      catalog !== emptyCatalog && currentRecords(catalog).every(({ state }) => state === 'ready')
    const unbuilt = [...views.keys()].filter((view) => this.#bypassed.has(view) || !isBuilt(views.get(view)!))
    return unbuilt.sort().map((view) => fromLatin1(view).toString())
  }

  #report(phase: RestoreKeysProgress['phase'], keys: number): void {
    inBackground(Promise.resolve(this.#options.onProgress?.({ phase, keys })))
    this.#wait.signal.throwIfAborted()
  }

  get #ageMs(): number {
    const nowMs = this.#target.kv.context.clock.wallClockMs()
    return Math.max(Math.floor(nowMs - (this.#takenAtMs ?? nowMs)), 0)
  }

  async #read(input: RestoreInput): Promise<BackupSummary> {
    const { kv, range } = this.#target
    const reader = new BackupReader(input, this.#wait.signal, this.#options)
    let [read, longestTtlMs, hasTtls] = [0, -1, false]
    const select = async (entries: readonly SavedEntry[]) => {
      // The latest point has the mistake, and a repetition would use another one.
      if (reader.point !== undefined && (input as RestoreSource).at === undefined)
        throw new InvalidArgumentError('Expected `at` with the time of the archive to which the keys are to return')
      const selected: NamedEntry[] = []
      for (const { key, value, expiry } of entries) {
        const name = toLatin1(key)
        if (isCatalogName(name) && overlaps(range, viewPrefixOf(name))) {
          if (currentRecords(parseCatalog({ key, value })!).length > 0) this.#savedViews.push(viewPrefixOf(name))
        } else if (contains(range, name) && expiry !== 'lease') {
          selected.push({ name, value, expiry })
          longestTtlMs = Math.max(longestTtlMs, expiry ?? Number.POSITIVE_INFINITY)
          hasTtls ||= expiry !== undefined
        }
      }
      await this.#saved.add(selected)
      read += entries.length
      this.#report('reading', read)
    }
    const { summary } = await verify(reader, false, select).finally(() => reader.close())
    if (!(this.#options.keepExpired ?? reader.keepExpired)) this.#takenAtMs = summary.takenAtMs
    if (hasTtls && this.#takenAtMs !== undefined) checkNotInFuture(this.#takenAtMs, kv.context.clock.wallClockMs())
    if (longestTtlMs > this.#ageMs) return summary
    // Such a call could only delete, and a mistyped range or a wrong time is far more likely than that intent.
    throw new RefusedError(
      'NOTHING_TO_RESTORE',
      hasTtls
        ? "All the backup's keys in the range have expired, so nothing was changed: pass `keepExpired` to restore them"
        : `The backup has no key in the range, among ${summary.entries} in all, so nothing was changed: check the range, the backup and the time`,
    )
  }

  async *#unexpired(ageMs: number): AsyncGenerator<NamedEntry, void> {
    for await (const entry of this.#saved.read()) {
      if (entry.expiry === undefined || entry.expiry > ageMs) yield entry
      else this.#counts.expired++
    }
  }

  /** Fills the plans. `catalog` is that of the target's indexes, and `views` has all others. */
  async #compare(catalog: Catalog, views: ReadonlyMap<string, Catalog>): Promise<void> {
    const { kv, range, bounds, set } = this.#target
    const { onlyMissing } = this.#options
    const wait = this.#wait
    const ageMs = this.#ageMs
    const stored = new Set([...views.keys()].filter((view) => views.get(view) !== emptyCatalog))
    const lengths = new Set([...stored].map(({ length }) => length))
    // A snapshot has the indexes of a view only if it has all its keys.
    const covered = set ? { prefix: set.format.prefix } : bounds
    const snapshot = (await kv.snapshot({ ...covered, ...wait })) as OpenSnapshot
    const check = set && new IndexCheck(set, catalog, snapshot, wait)
    try {
      await check?.begin()
      let compared = 0
      const scan = { ...bounds, ...wait, keysOnly: onlyMissing }
      for await (const pairs of pairsOf(this.#unexpired(ageMs), snapshot, scan)) {
        const outcomes = onlyMissing
          ? pairs.map(({ saved, live }) => saved && (live ? 'unchanged' : 'added'))
          : await compare(pairs, snapshot, ageMs, wait.signal)
        const having = (...kinds: Outcome[]) => pairs.filter((_, at) => kinds.includes(outcomes[at]!))
        for (const outcome of outcomes) if (outcome !== undefined) this.#counts[outcome]++
        // A deletion bypasses nothing, because an entry counts only while its value exists.
        const toPut = having('added', 'changed')
        for (const { name } of toPut)
          for (const length of lengths) if (stored.has(name.slice(0, length))) this.#bypass(name.slice(0, length))
        const puts = toPut.map(writeOf)
        await check?.add(puts, (name) => !onlyMissing && contains(range, name))
        if (!onlyMissing) await check?.keep(having('unchanged').map(({ saved }) => saved!))
        await this.#puts.add(puts)
        await this.#deletes.add(having('deleted').map(writeOf))
        compared += pairs.length
        this.#report('comparing', compared)
      }
      await check?.end()
    } finally {
      await Promise.all([check?.close(), snapshot.close()])
    }
  }

  #bypass(view: string): void {
    if (!this.#options.resetIndexes)
      throw new RefusedError(
        'INDEX_MISMATCH',
        `The restore would bypass the indexes of ${describeView(view)}, so nothing was changed: call restoreKeys() on the view that declares them, or pass \`resetIndexes\` and call buildIndexes() afterwards`,
      )
    this.#bypassed.add(view)
  }

  async #write(catalog: Catalog): Promise<void> {
    const { kv, set } = this.#target
    const wait = this.#wait
    const counts = Object.assign(this.#counts, { added: 0, changed: 0, deleted: 0 })
    let written = 0
    this.#report('writing', written)
    for (const view of this.#bypassed) await resetIndexes(kv, view, wait)
    // The check has found the view empty.
    if (set?.unbuiltIn(catalog).length) await buildIndexes(set, wait)
    for (const plan of [this.#puts, this.#deletes])
      await forEachChunk(plan.chunks(), async (writes) => {
        const outcomes = set
          ? await writeIndexed(set, writes, this.#ageMs, wait.signal)
          : await writePlain(kv, writes, this.#ageMs, wait.signal)
        for (const outcome of outcomes) counts[outcome]++
        written += writes.length
        this.#report('writing', written)
      })
  }
}

export interface Target {
  readonly kv: ExtendedKV
  readonly range: TextRange
  /** The same range, as options of a scan. */
  readonly bounds: StoreBounds
  readonly format: ViewFormat<unknown, unknown> | undefined
  /** The indexes that the view declares. The writes maintain them, and no others. */
  readonly set: IndexSet | undefined
}

/** The second is that of queue/records.ts, which lies above this layer. */
const reservedPrefixes = [ownPrefix, 'queues/']

/** Whether a key of the range can start with the prefix. */
export function overlaps({ gte, lt }: TextRange, prefix: string): boolean {
  return gte.startsWith(prefix) || (gte < prefix && (lt === null || prefix < lt))
}

/**
 * Converts the store or view of `restoreKeys`, and its range, to keys of the store.
 *
 * Throws InvalidArgumentError.
 */
export function targetOf(storeOrView: object, given: Bounds): Target {
  const { kv = storeOrView as ExtendedKV, format, indexes = [] } = declarationOf(storeOrView) ?? {}
  const own = format?.withPrefix(given) ?? (given as StoreBounds)
  const { gte, lt } = rangeOf(own)
  const range = { gte: toLatin1(gte), lt: lt && toLatin1(lt) }
  const reserved = reservedPrefixes.find((prefix) => overlaps(range, prefix))
  if (reserved !== undefined)
    throw new InvalidArgumentError(
      `The range includes keys under "${reserved}", which can be restored only into a new store: pass a \`prefix\` of your own keys`,
    )
  // The prefix "tenant1" also covers "tenant10". A prefix of parts matches only whole parts.
  const text = format?.hasParts && given.prefix === undefined ? format.prefix : own.prefix
  const hasBounds = (given.gt ?? given.gte ?? given.lt ?? given.lte) !== undefined
  if (!hasBounds && typeof text === 'string' && /[\p{L}\p{M}\p{N}]$/u.test(text))
    throw new InvalidArgumentError(
      `The prefix ${JSON.stringify(text)} would include keys such as ${JSON.stringify(`${text}0`)}: end it with a separator such as "/", or pass a range with bounds`,
    )
  const set = indexes.length === 0 ? undefined : new IndexSet(kv, format!, indexes)
  return { kv, range, bounds: { gte, lt: lt ?? undefined }, format, set }
}

/**
 * Keeps the guard of a view (protocol/keys/index-guards.ts) in line with its catalog. None of it needs the
 * application's functions.
 *
 * Invariants:
 * 1. A record says `isGuarded` only after the guard has been set for a revision of the catalog that lists it.
 * 2. A guard is lifted only after every index of the view has failed or been dropped, and none says `isGuarded`. No
 *    build that the lifting could affect can therefore complete.
 * 3. It uses neither transactions nor `update`, which could have to wait for the commit that a guard has just refused.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { ConditionFailedError, OutcomeUnknownError, RefusedError, UnavailableError } from '../../base/errors.js'
import { permanent } from '../../kv/calls/update-rules.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { KV, WaitOptions } from '../../kv/kv.js'
import type { IndexGuard } from '../../protocol/keys/index-guards.js'
import {
  type Catalog,
  describeIndex,
  emptyCatalog,
  type IndexRecord,
  isLive,
  parseCatalog,
  withFailure,
  withFields,
} from './catalog.js'
import { progressKeyOf, rootOf, viewPrefixOf } from './index-layout.js'

/**
 * Runs work that writes have to wait for, unless it is running already. If its outcome is unknown, those writes have
 * still had no effect, so they get an UnavailableError.
 */
export function sharedStep<Result>(kv: KV, id: string, run: () => Promise<Result>): Promise<Result> {
  const running = kv.context.caches.of('shared steps', () => new Map<string, Promise<unknown>>())
  const start = () =>
    run()
      .finally(() => running.delete(id))
      .catch((cause: unknown) => {
        if (!(cause instanceof OutcomeUnknownError)) throw cause
        throw new UnavailableError('The indexes of the view could not be updated; nothing was written', 'UNAVAILABLE', {
          cause,
        })
      })
  return running.getOrInsertComputed(id, start) as Promise<Result>
}

/** Whether a view has an index whose guard may be missing. */
export const needsGuard = ({ indexes }: Catalog): boolean =>
  indexes.some((record) => isLive(record) && !record.isGuarded)

/** Guards a view unless it has nothing to guard. */
export async function guardView(kv: ExtendedKV, root: string, wait: WaitOptions): Promise<void> {
  await rewriteCatalog(kv, root, wait, async (catalog, revision) => {
    if (!needsGuard(catalog)) return catalog
    await kv.backend.changeGuard({ prefix: viewPrefixOf(root), revision }, true, wait)
    return withFields(catalog, catalog.indexes.filter(isLive), { isGuarded: true })
  })
}

/** Returns the first of the live records that refuses the writers which lack it: it is built, or its build is running. */
export async function findRequired(
  root: string,
  records: readonly IndexRecord[],
  get: (key: Uint8Array) => Promise<unknown>,
): Promise<IndexRecord | undefined> {
  for (const record of records) if (record.state === 'ready' || (await get(progressKeyOf(root, record)))) return record
  return undefined
}

export const bypassFailure = 'a write that does not maintain it has changed the view'

/**
 * Lifts the guard of a view, or resolves to the index that needs it. `guardRevision` is a revision that the catalog had
 * before this call, in case it has been deleted since.
 */
export async function liftGuard(
  kv: ExtendedKV,
  root: string,
  wait: WaitOptions,
  guardRevision = 0,
): Promise<IndexRecord | undefined> {
  let required: IndexRecord | undefined
  const revision = await rewriteCatalog(kv, root, wait, async (catalog) => {
    const live = catalog.indexes.filter(isLive)
    required = await findRequired(root, live, (key) => kv.get(key, wait))
    if (required !== undefined) return catalog
    return withFields(withFailure(catalog, live, bypassFailure), catalog.indexes, { isGuarded: undefined })
  })
  if (required === undefined)
    await kv.backend.changeGuard(
      { prefix: viewPrefixOf(root), revision: Math.max(revision, guardRevision) },
      false,
      wait,
    )
  return required
}

/** Decides on a write that a guard has refused. Rejects with RefusedError `INDEX_MISMATCH` unless it may be repeated. */
export function admitPlainWrite(kv: ExtendedKV, { prefix, revision }: IndexGuard): Promise<void> {
  const check = () =>
    sharedStep(kv, `${revision} ${prefix}`, async () => {
      const required = await liftGuard(kv, rootOf(prefix), {}, revision).catch((error: unknown) => {
        // A restricted client may be allowed to use only a part of the view.
        throw error instanceof RefusedError && error.code === 'NOT_ALLOWED' ? bypassError(prefix) : error
      })
      if (required !== undefined) throw bypassError(prefix, required)
    })
  // The first check may have read the catalog before this write began, and the index may have been removed since.
  return check().catch(check)
}

export function bypassError(prefix: string, record?: IndexRecord): RefusedError {
  const view = fromLatin1(prefix).toString()
  const index = record === undefined ? `indexes of the view ${JSON.stringify(view)}` : describeIndex(view, record)
  const building =
    record?.state === 'building' ? ', whose build is running or has stopped less than ten seconds ago' : ''
  return new RefusedError(
    'INDEX_MISMATCH',
    `The write would bypass the ${index}${building}: make it through a view that has exactly this prefix and declares its indexes, use a key outside the view, or remove the index with \`dropIndex\` or \`quorate indexes --drop\``,
  )
}

/** Replaces a catalog unless `change` leaves it as it is, and resolves to its revision, which is 0 if it is absent. */
export async function rewriteCatalog(
  kv: KV,
  root: string,
  wait: WaitOptions,
  change: (catalog: Catalog, revision: number) => Promise<Catalog>,
): Promise<number> {
  const key = fromLatin1(root)
  for (;;) {
    const entry = await kv.get(key, wait)
    const [before, ifRevision] = [parseCatalog(entry) ?? emptyCatalog, entry?.revision ?? 0]
    const after = JSON.stringify(await change(before, ifRevision))
    if (after === JSON.stringify(before)) return ifRevision
    try {
      return (await kv.put(key, after, { ...wait, ...permanent, ifRevision })).revision
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) throw error
    }
  }
}

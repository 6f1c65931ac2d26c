/**
 * Opens a `RestoreSource` as the bytes of an ordinary backup, so that everything that reads backups reads archives.
 *
 * Invariant: the first byte follows the verification of every segment that the point needs, and of their links.
 */

import type { RestoreSource } from '../../base/archive-types.js'
import { fromLatin1 } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { RefusedError } from '../../base/errors.js'
import { afterTick } from '../../base/runtime.js'
import { loadS3 } from '../../objects/open.js'
import { ChangeKind, readChange } from '../../protocol/entries/change.js'
import { type SavedExpiry, writeSavedEntry } from '../../protocol/entries/saved-entry.js'
import { shardOfLatin1 } from '../../protocol/keys/sharding.js'
import { BackupEncoder } from '../format.js'
import { badArchive } from './envelope.js'
import { idOf, type ListedPoint, lineTo, listAll } from './listing.js'
import { NewestRecords } from './newest-records.js'
import { findTimelines, selectPoint } from './selection.js'
import { timeOf } from './settings.js'
import { nameOf, type Point } from './timeline.js'

/** Resolves to the content of the backup that an `s3://` URL names, or to undefined if it may be an archive. */
export async function downloadBackup(source: RestoreSource, signal: AbortSignal) {
  try {
    return await new (await loadS3()).S3File(source.from, source.s3).download(signal)
  } catch (error) {
    // A policy for `PREFIX/*` denies reading `PREFIX` itself.
    if (!(error instanceof RefusedError)) throw error
    await findTimelines({ ...source, cluster: undefined }, signal).catch(() => Promise.reject(error))
    return undefined
  }
}

/** `backupId` is that of a restore that has begun. */
export async function openRestorePoint(source: RestoreSource, signal: AbortSignal, backupId?: string) {
  const listings = await listAll(await findTimelines(source, signal))
  const selected = await selectPoint(listings, timeOf(source), backupId)
  const timelines = lineTo(selected.listing, listings).map(({ timeline }) => timeline.name)
  return { point: { pointAtMs: selected.point.atMs, timelines }, chunks: backupOf(selected, signal) }
}

async function* backupOf(selection: ListedPoint, signal: AbortSignal): AsyncGenerator<Uint8Array, void> {
  const { timeline } = selection.listing
  const point = (await timeline.read(selection.point)).point!
  const records = new NewestRecords()
  try {
    await collect(selection, point, records)
    const encoder = new BackupEncoder()
    const id = Buffer.from(idOf(timeline, selection.point), 'hex')
    yield encoder.head({
      id,
      clusterId: timeline.clusterId,
      shards: point.revisions.length,
      takenAtMs: selection.point.atMs,
    })
    let count = 0
    for await (const page of records.pages()) {
      signal.throwIfAborted()
      const entries = entriesOf(page, point)
      count += entries.length
      if (entries.length > 0) yield encoder.entries(entries)
      await afterTick()
    }
    const revision = Math.max(...point.revisions, ...point.resolved.map(([, each]) => each))
    yield encoder.end({ entries: count, revision })
  } finally {
    await records.close()
  }
}

async function collect(
  { listing, point }: ListedPoint,
  { revisions, resolved }: Point,
  records: NewestRecords,
): Promise<void> {
  const { timeline, segments } = listing
  const later = new Set(resolved.map((pair) => pair.join()))
  const isCovered = (key: string, revision: number) => {
    const shard = shardOfLatin1(key, 0, revisions.length)
    return revision <= revisions[shard]! || later.has(`${shard},${revision}`)
  }
  let lastName: string | undefined
  for (const [segment, read] of timeline.prefetch(await timeline.chain(segments, point.base, point))) {
    const { previous, pages } = await read()
    if (lastName !== undefined && previous !== lastName) throw badArchive(`${timeline.name}/${previous} is missing`)
    lastName = nameOf(segment)
    for (const page of pages) await records.add(page, isCovered)
  }
}

/** Encodes the keys that exist as the entries of a backup. */
function entriesOf(page: Uint8Array, { timesMs }: Point): Uint8Array[] {
  const writer = new Writer(page.length + 1024)
  const ends: number[] = []
  for (const reader = new Reader(page); reader.remaining > 0;) {
    const revision = reader.varint()
    const { kind, key, version, deadlineMs, value } = readChange(reader)
    if (value === null) continue
    let expiry: SavedExpiry = kind === ChangeKind.putWithLease ? 'lease' : undefined
    if (kind === ChangeKind.putWithTtl)
      expiry = Math.max(deadlineMs - timesMs[shardOfLatin1(key, 0, timesMs.length)]!, 0)
    writeSavedEntry(writer, { key: fromLatin1(key), version, revision, expiry, value })
    ends.push(writer.length)
  }
  const bytes = writer.view()
  return ends.map((end, at) => bytes.subarray(ends[at - 1] ?? 0, end))
}

/** Finds out whether a destination holds the data of some store. It reads only names, and so needs no key. */
import type { ArchiveOptions } from '../../base/archive-types.js'
import { openObjectStore } from '../../objects/open.js'
import { Envelope } from './envelope.js'
import { parseName, Timeline } from './timeline.js'

const requestRetryMs = 2000

/** Resolves to the name of a timeline with data, if there is one. Rejects if the destination cannot be listed. */
export async function findUsedTimeline({ to, s3 }: ArchiveOptions, signal: AbortSignal): Promise<string | undefined> {
  const store = await openObjectStore(to, s3, requestRetryMs)
  for (const timeline of await Timeline.list(store, new Envelope([]), signal))
    if (await hasData(timeline)) return timeline.name
  return undefined
}

/** Segments without a point count too, unless a later point shows that the store had never been written to. */
async function hasData(timeline: Timeline): Promise<boolean> {
  let endsWithData = false
  for await (const name of timeline.names()) {
    const kind = parseName(name)?.kind
    if (kind === 'point' || kind === 'closing') return true
    if (kind !== undefined) endsWithData = kind === 'data'
  }
  return endsWithData
}

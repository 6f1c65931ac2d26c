/**
 * Gives the events of a watch the relative keys and the decoded values of a view.
 *
 * Invariant: if changes are skipped, the last one that is delivered of each transaction has `isLast`.
 */
import type { DecodingWatch, Watch, WatchChange, WatchDecoder } from '../kv/kv.js'
import type { ViewFormat } from './format.js'
import type { UnreadableOptions, ViewEvent, ViewWatch } from './types.js'

interface DecodeOptions<Key> extends UnreadableOptions<Key> {
  /** The consumer keeps a copy, in which a value that was overwritten with an unreadable one must not live on. */
  readonly isCopy?: boolean
}

type ViewChange<Value, Key> = Exclude<ViewEvent<Value, Key>, { type: 'bookmark' }>

export function decodedWatch<Value, Key>(
  watch: Watch,
  format: ViewFormat<Value, Key>,
  options: DecodeOptions<Key>,
): ViewWatch<Value, Key> {
  const decoder: WatchDecoder<ViewEvent<Value, Key>> = {
    event: (event) => (event.type === 'bookmark' ? event : decodeChange(format, event)),
    transaction: options.onUnreadable && ((changes) => decodeReadable(format, changes, options)),
  }
  return {
    ready: watch.ready,
    get cursor() {
      return watch.cursor
    },
    close: watch.close.bind(watch),
    [Symbol.asyncIterator]: () => (watch as DecodingWatch).decoded(decoder),
    [Symbol.asyncDispose]: () => watch.close(),
  }
}

function decodeChange<Value, Key>(format: ViewFormat<Value, Key>, change: WatchChange): ViewChange<Value, Key> {
  if (change.type === 'delete') return { ...change, key: format.relativeKey(change.key) }
  return { ...format.decode(change), type: 'put', isLast: change.isLast }
}

async function decodeReadable<Value, Key>(
  format: ViewFormat<Value, Key>,
  changes: readonly WatchChange[],
  options: DecodeOptions<Key>,
): Promise<ViewChange<Value, Key>[]> {
  const decoded: ViewChange<Value, Key>[] = []
  for (const change of changes) {
    try {
      decoded.push(decodeChange(format, change))
    } catch (error) {
      if (format.skipsKey(change.key, options)) continue
      if (change.type === 'delete') throw error
      await format.reportUnreadable(error, change, options)
      const { key, version, revision, isLast } = change
      if (options.isCopy && version > 1) decoded.push(decodeChange(format, { type: 'delete', key, revision, isLast }))
    }
  }
  if (decoded.at(-1)?.isLast === false) decoded.push({ ...decoded.pop()!, isLast: true })
  return decoded
}

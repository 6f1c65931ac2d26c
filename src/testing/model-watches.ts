/** ModelWatches serves the watches of one client of the model, through the same hub and streams as a real client. */
import type { Runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import type { StoreContext } from '../kv/context.js'
import {
  type HistoryEvent,
  HistoryMissingError,
  type WatchPage,
  type WatchRequest,
  type WatchSection,
} from '../protocol/messages/watch-protocol.js'
import { WatchHub } from '../shard/client/watch-hub.js'
import type { ModelNetwork } from './model-network.js'
import { type ModelStore, modelKey } from './model-store.js'

export class ModelWatches {
  readonly hub: WatchHub
  readonly #context: StoreContext
  readonly #pollClock: Runtime
  readonly #store: ModelStore
  readonly #network: ModelNetwork
  /** Callbacks that end the waiting polls when a new watch starts, because those polls do not cover it. */
  readonly #endPolls = new Set<() => void>()

  constructor(context: StoreContext, store: ModelStore, network: ModelNetwork) {
    this.#context = context
    this.#pollClock = context.heartbeatClock()
    this.#store = store
    this.#network = network
    this.hub = new WatchHub({
      runtime: context.runtime,
      shards: () => 1,
      groupOf: () => 1,
      poll: (_group, request, signal) => this.#poll(request, signal),
      checkPermission: async () => null,
    })
  }

  endPolls(): void {
    for (const end of this.#endPolls) end()
  }

  /**
   * Requests the writes after a position, and requests again when the store signals a change. That notification can be
   * lost, which delays the events until the poll times out.
   */
  async #poll(request: WatchRequest, signal: AbortSignal): Promise<WatchPage> {
    const { runtime } = this.#context
    const untilMs = runtime.nowMs() + request.waitMs
    let isEnded = false
    for (;;) {
      const sections = await this.#network.call('read', { signal, timeoutMs: Number.POSITIVE_INFINITY }, () =>
        watchSections(this.#store, request, (key) => this.#isWatched(key)),
      )
      const [section] = sections
      const isNew = request.positions[0]!.after === null
      if (isNew) this.endPolls()
      if (isNew || isEnded || section!.events.length > 0 || runtime.nowMs() >= untilMs)
        return { node: 1, known: request.length, sections }
      const stop = linkSignals([signal])
      const end = () => {
        isEnded = true
        stop.abort()
      }
      this.#endPolls.add(end)
      await this.#waitForChange(section!.position, untilMs - runtime.nowMs(), stop.signal)
      stop.release()
      this.#endPolls.delete(end)
    }
  }

  /** Resolves when this client learns that the store has changed since a revision, or after `waitMs`. */
  #waitForChange(revision: number, waitMs: number, signal: AbortSignal): Promise<void> {
    const runtime = this.#pollClock
    return new Promise((resolve) => {
      const end = () => {
        stopListening()
        cancel?.()
        signal.removeEventListener('abort', end)
        resolve()
      }
      const notify = () => this.#network.notify(end)
      const stopListening = this.#store.onChange((key) => {
        cancel ??= runtime.schedule(waitMs, end)
        if (this.#isWatched(key)) notify()
      })
      // Until the store changes, there is no notification to lose, and another poll would only cost real time.
      const isIdle = runtime.isManual && this.#store.revision === revision && !this.hub.hasBookmarks
      let cancel = isIdle ? undefined : runtime.schedule(waitMs, end)
      signal.addEventListener('abort', end, { once: true })
      if (signal.aborted) end()
      // The store may have changed while the response was in flight.
      else if (this.#store.revision > revision) notify()
    })
  }

  /** Whether any watch of this client covers the key. */
  #isWatched(key: string): boolean {
    return this.hub.index.find(key).length > 0
  }
}

/** Builds a watch response. The model has a single shard, so there is a single section. */
function watchSections(
  store: ModelStore,
  { positions, maxBytes }: WatchRequest,
  isWatched: (key: string) => boolean,
): WatchSection[] {
  const { shard, after } = positions[0]!
  if (after === null) return [{ shard, events: [], position: store.revision }]
  const writes = store.writesAfter(after)
  if (writes === undefined)
    throw new HistoryMissingError([{ shard, after: store.oldestPosition, latest: store.revision }])
  const events: HistoryEvent[] = []
  let position = after
  let bytes = 0
  for (const { key, value, version, revision } of writes) {
    if (bytes >= maxBytes && revision !== position) break
    position = revision
    if (!isWatched(modelKey(key))) continue
    const valueBytes = value?.length ?? 0
    events.push({ revision, key: modelKey(key), value: value?.slice() ?? null, valueBytes, version })
    bytes += key.length + valueBytes
  }
  return [{ shard, events, position }]
}

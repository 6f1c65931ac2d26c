/**
 * Looks: reads of whole lines, shared by those who ask for the same one at the same time: a thousand who come at once
 * would else read a thousand places each.
 *
 * Invariant: a look begins after the call that it answers: it shows all that was written before.
 */
import type { KV, ScanOptions } from '../engine/kv/kv.js'
import { type Place, placeOf } from './queue-entries.js'
import { ignore } from './waiting.js'

interface Look {
  readonly places: Promise<Place[]>
  /** For those who came while this one was under way. */
  next: Promise<Place[]> | null
}

export class Looks {
  readonly #kv: KV
  /** By line: the one under way. */
  readonly #looks = new Map<string, Look>()

  constructor(kv: KV) {
    this.#kv = kv
  }

  /** The places of a line, without their values. */
  look(line: string): Promise<Place[]> {
    const present = this.#looks.get(line)
    if (present === undefined) return this.#begin(line)
    present.next ??= present.places.then(ignore, ignore).then(() => this.#begin(line))
    return present.next
  }

  #begin(line: string): Promise<Place[]> {
    const look: Look = { places: readPlaces(this.#kv, line, { keysOnly: true }), next: null }
    this.#looks.set(line, look)
    const end = () => {
      if (look.next === null) this.#looks.delete(line)
    }
    look.places.then(end, end)
    return look.places
  }
}

/** The places of a line as they stand now, in their order. */
export async function readPlaces(kv: KV, line: string, options: ScanOptions): Promise<Place[]> {
  const places: Place[] = []
  for await (const entry of kv.scan({ ...options, prefix: line })) {
    const place = placeOf(line, entry)
    if (place !== undefined) places.push(place)
  }
  return places.sort((one, other) => one.revision - other.revision)
}

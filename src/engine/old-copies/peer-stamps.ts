/**
 * PeerStamps remembers the latest stamp of each other node's data directory, which is the evidence against an old copy.
 *
 * Invariant: the stamp of another run replaces a remembered one only after that run has compared the remembered one
 * with its lineage. Neither an old copy that has written on, nor a clone that gets no messages, can erase the evidence.
 */
import { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import type { DataDirectory } from '../directory/data-directory.js'
import { emptyStamp, isLater, readStamp, type Stamp, type StampExchange, writeStamp } from './stamps.js'

const key = Uint8Array.of(0x00, 0x0a)
/** A node that has rejoined with an empty directory may still be reverted to a copy of an earlier one. */
const maxDirectories = 4
const unknown = emptyStamp(0)

type Storage = Pick<DataDirectory, 'log' | 'storeRecord'>

export class PeerStamps {
  readonly #directory: Storage
  /** By node: one stamp per directory, starting with the directory that was heard last. */
  readonly #stamps = new Map<NodeId, Stamp[]>()
  #hasChanged = false

  constructor(directory: Storage) {
    this.#directory = directory
    const reader = new Reader(directory.log.getSync(key) ?? new Uint8Array(0))
    while (reader.remaining > 0) {
      const node = reader.text()
      this.#stamps.set(node, [...(this.#stamps.get(node) ?? []), readStamp(reader)])
    }
  }

  get nodes(): NodeId[] {
    return [...this.#stamps.keys()]
  }

  of(node: NodeId): Stamp {
    return this.#stamps.get(node)?.[0] ?? unknown
  }

  /** Returns false if the sender is an earlier directory of the node, which has not been shown its own stamp. */
  record(node: NodeId, { own, comparedPosition }: StampExchange): boolean {
    let stamps = this.#stamps.get(node) ?? []
    if (stamps[0]?.directoryId !== own.directoryId) {
      const earlier = stamps.find(({ directoryId }) => directoryId === own.directoryId)
      stamps = [earlier ?? own, ...stamps.filter((stamp) => stamp !== earlier)]
      this.#stamps.set(node, stamps.slice(0, maxDirectories))
      this.#hasChanged = true
      return earlier === undefined
    }
    const known = stamps[0]
    if (isLater(own, known) && (own.run === known.run || comparedPosition === known.position)) {
      stamps[0] = own
      this.#hasChanged = true
    }
    return true
  }

  forget(node: NodeId): void {
    this.#stamps.delete(node)
  }

  /** Writes the stamps if they have changed. It never rejects: the directory reports a failed write. */
  async store(): Promise<void> {
    if (!this.#hasChanged) return
    this.#hasChanged = false
    const writer = new Writer()
    for (const [node, stamps] of this.#stamps) for (const stamp of stamps) writeStamp(writer.text(node), stamp)
    await this.#directory.storeRecord(key, writer.finish()).catch(() => {})
  }
}

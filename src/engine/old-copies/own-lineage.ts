/**
 * OwnLineage keeps the lineage of this node's data directory, and the list of its replicas that are *held*: those that
 * it had when it was found to be an old copy.
 *
 * Invariants:
 * 1. A stamp is issued only when its run and its position are durable, so no crash makes the directory lack it.
 * 2. A new generation and its held replicas are stored in one write.
 * 3. Nothing waits for these writes, which a full disk may delay without end.
 * 4. A hold ends with the directory's id, which a recovery changes.
 */
import { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import type { DataDirectory } from '../directory/data-directory.js'
import { emptyStamp, type Lineage, lacks, type Run, type Stamp, stampAt, withRun } from './stamps.js'

export const lineageKey = Uint8Array.of(0x00, 0x09)

export interface HeldReplica {
  readonly group: number
  readonly incarnation: number
}

export interface LineageRecord extends Lineage {
  readonly directoryId: number
  /** The node that knew a later state. */
  readonly witness: NodeId
  readonly held: readonly HeldReplica[]
}

export class OwnLineage {
  readonly #directory: DataDirectory
  readonly #runtime: Runtime
  readonly #openedAt: number
  #record: LineageRecord
  #durable: LineageRecord | undefined
  #storing = Promise.resolve()

  /** Call it before anything is written to the log. */
  constructor(directory: DataDirectory, runtime: Runtime) {
    this.#directory = directory
    this.#runtime = runtime
    this.#openedAt = directory.raftLog.position
    const bytes = directory.log.getSync(lineageKey)
    const stored = bytes && decodeLineage(bytes)
    this.#record =
      stored !== undefined && stored.directoryId === directory.identity()?.directoryId
        ? stored
        : { directoryId: 0, generation: 0, runs: [], witness: '', held: [] }
  }

  get held(): readonly HeldReplica[] {
    return this.#record.held
  }

  get witness(): NodeId {
    return this.#record.witness
  }

  get directoryId(): number {
    return this.#record.directoryId
  }

  stamp(): Stamp {
    if (this.#durable !== this.#record) return emptyStamp(this.directoryId)
    return stampAt(this.#record, this.directoryId, this.#directory.raftLog.position)
  }

  lacks(stamp: Stamp): boolean {
    return lacks(this.#record, this.#directory.raftLog.position, stamp)
  }

  /** Call it once the directory's id is final, which for an initial member is after the bootstrap. */
  beginRun(): void {
    const { directoryId } = this.#directory.identity()!
    this.#store({ ...this.#record, directoryId, ...withRun(this.#record, this.#newRun(this.#openedAt)) })
  }

  beginGeneration(lacked: Stamp, witness: NodeId, held: readonly HeldReplica[]): void {
    const runs = [this.#newRun(this.#directory.raftLog.position)]
    this.#store({ directoryId: this.directoryId, generation: lacked.generation + 1, runs, witness, held })
  }

  #newRun(start: number): Run {
    return { id: Buffer.from(this.#runtime.randomBytes(4)).readUInt32BE() || 1, start }
  }

  #store(record: LineageRecord): void {
    this.#record = record
    const write = async () => {
      await this.#directory.storeRecord(lineageKey, encodeLineage(record))
      this.#durable = record
    }
    // The directory reports a failed write.
    this.#storing = this.#storing.then(write).catch(() => {})
  }
}

export function encodeLineage({ directoryId, generation, runs, witness, held }: LineageRecord): Uint8Array {
  const writer = new Writer().u32(directoryId).varint(generation).varint(runs.length)
  for (const { id, start } of runs) writer.u32(id).varint(start)
  writer.text(witness).varint(held.length)
  for (const { group, incarnation } of held) writer.varint(group).u32(incarnation)
  return writer.finish()
}

export function decodeLineage(bytes: Uint8Array): LineageRecord {
  const reader = new Reader(bytes)
  return {
    directoryId: reader.u32(),
    generation: reader.varint(),
    runs: Array.from({ length: reader.count() }, () => ({ id: reader.u32(), start: reader.varint() })),
    witness: reader.text(),
    held: Array.from({ length: reader.count() }, () => ({ group: reader.varint(), incarnation: reader.u32() })),
  }
}

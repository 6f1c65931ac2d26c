/**
 * The segment files of a Raft log on a simulated disk. The real log store (engine/storage/log) runs on them.
 *
 * Invariants:
 * 1. A completed write survives any crash. A write that is in flight or fails leaves a prefix of its sectors in the
 *    operating system's cache. A power failure keeps an arbitrary subset of those, unless the file was synced since.
 * 2. A power failure undoes an arbitrary subset of the creations and removals since the directory was last synced.
 * 3. The observer's note on a write is reported once all of its frame is durable.
 */
import { frameBytes } from '../../../src/engine/storage/log/frames.js'
import type { LogFile, LogFiles } from '../../../src/engine/storage/log/log-files.js'
import type { SimulatedProcess } from '../world.js'
import type { DiskDevice } from './device.js'
import { DiskOperation } from './device.js'

const sectorBytes = 512

interface Write {
  readonly bytes: Uint8Array
  readonly position: number
  readonly note: unknown
}

export class StoredFile {
  /** The contents as a process reads them. */
  bytes: Uint8Array
  /** The write that is only in the cache, with the file's contents before it. */
  cached: { readonly write: Write; readonly before: Uint8Array } | null = null

  constructor(size: number) {
    this.bytes = new Uint8Array(size)
  }

  /** Stores the sectors of a write that match the predicate, by default all of them. */
  store({ bytes, position }: Write, isWritten?: (sector: number) => boolean): void {
    if (isWritten === undefined && position + bytes.length <= this.bytes.length) return this.bytes.set(bytes, position)
    for (let start = 0; start < bytes.length; start += sectorBytes) {
      if (isWritten?.(start / sectorBytes) === false) continue
      if (position + start >= this.bytes.length) {
        const longer = new Uint8Array(position + bytes.length)
        longer.set(this.bytes)
        this.bytes = longer
      }
      this.bytes.set(bytes.subarray(start, start + sectorBytes), position + start)
    }
  }

  holds({ bytes, position }: Write): boolean {
    const length = frameBytes(bytes)
    return Buffer.compare(this.bytes.subarray(position, position + length), bytes.subarray(0, length)) === 0
  }
}

export class SimulatedFiles {
  readonly #disk: DiskDevice
  /** The files by id, as a process sees them. */
  readonly stored = new Map<number, StoredFile>()
  /** The files as of the last sync of the directory. */
  #durable = new Map<number, StoredFile>()
  readonly #operations = new Set<DiskOperation>()
  #inFlight: { readonly file: StoredFile; readonly write: Write } | null = null
  /** The note to attach to the next write. */
  note: unknown = null

  constructor(disk: DiskDevice) {
    this.#disk = disk
  }

  /** Adds a file from outside the node. */
  addDurable(id: number, file: StoredFile): void {
    this.stored.set(id, file)
    this.#durable.set(id, file)
  }

  /** Returns the interface through which one process uses the files. */
  open(process: SimulatedProcess): LogFiles {
    const { model } = this.#disk
    return {
      list: () => this.#read(process, () => [...this.stored].map(([id, { bytes }]) => ({ id, bytes: bytes.length }))),
      create: (id, size) =>
        this.#change(process, model.syncMeanUs, (error) => {
          this.stored.set(id, new StoredFile(error === null ? size : this.#disk.random.integer(0, size)))
        }),
      open: async (id) => this.#openFile(process, this.stored.get(id)!),
      remove: (id) =>
        this.#change(process, model.writeMeanUs, (error) => {
          if (error === null) this.stored.delete(id)
        }),
      sync: () =>
        this.#change(process, model.syncMeanUs, (error) => {
          if (error === null) this.#durable = new Map(this.stored)
        }),
    }
  }

  #openFile(process: SimulatedProcess, file: StoredFile): LogFile {
    const { model } = this.#disk
    return {
      read: (position, length) => this.#read(process, () => file.bytes.slice(position, position + length)),
      write: (bytes, position) => {
        const write = { bytes: new Uint8Array(bytes), position, note: this.note }
        // Writing a durable frame again changes nothing, whichever of its sectors are written.
        if (process.alive && file.cached === null && file.holds(write)) return Promise.resolve()
        this.note = null
        const written = this.#change(process, model.syncMeanUs, (error) => {
          if (error !== null) return this.#interrupt()
          this.#inFlight = null
          file.store(write)
          this.#report(write)
        })
        if (!process.alive) return written
        if (this.#inFlight !== null) throw new Error('A write to the log was started while another is in flight')
        this.#inFlight = { file, write }
        return written
      },
      // Syncing a file without cached writes does not wait for the disk.
      sync: () =>
        file.cached === null
          ? Promise.resolve()
          : this.#change(process, model.syncMeanUs, (error) => {
              if (error === null) this.#settle(file)
            }),
      close: async () => {},
    }
  }

  /** Takes the result when the read completes, so that it shows a file that was reused in the meantime. */
  #read<Result>(process: SimulatedProcess, read: () => Result): Promise<Result> {
    const disk = this.#disk
    return new Promise((resolve) => process.complete(disk.latency(disk.model.readMeanUs), () => resolve(read())))
  }

  /** Runs an operation that takes time, may fail, and has a crash point before and after it. */
  #change(process: SimulatedProcess, meanUs: number, finish: (error: Error | null) => void): Promise<void> {
    const disk = this.#disk
    return new Promise((resolve, reject) => {
      disk.observer.onOperation()
      if (!process.alive) return
      const operation = new DiskOperation(disk)
      this.#operations.add(operation)
      operation.start(meanUs, () => {
        this.#operations.delete(operation)
        const error = disk.takeFault()
        finish(error)
        process.complete(0, () => (error === null ? resolve() : reject(error)))
        disk.observer.onOperation()
      })
    })
  }

  #report({ note }: Write): void {
    if (note !== null) this.#disk.observer.onDurable(note)
  }

  /** Ends the write in flight, of which a prefix has reached the cache. */
  #interrupt(): void {
    if (this.#inFlight === null) return
    const { file, write } = this.#inFlight
    const { random } = this.#disk
    this.#inFlight = null
    const sectors = write.bytes.length / sectorBytes
    const kept = random.pick([0, sectors, sectors, random.integer(0, Math.ceil(frameBytes(write.bytes) / sectorBytes))])
    file.cached = { write, before: file.bytes.slice() }
    file.store(write, (sector) => sector < kept)
  }

  /** Makes the file's contents durable as they are. */
  #settle(file: StoredFile): void {
    if (file.cached === null) return
    const { write } = file.cached
    file.cached = null
    const isKept = file.holds(write)
    this.#disk.observer.count(isKept ? 'log-write-kept' : 'log-write-torn')
    if (isKept) this.#report(write)
  }

  crash(power: boolean): void {
    const { random } = this.#disk
    for (const operation of this.#operations) operation.cancel()
    this.#operations.clear()
    this.#interrupt()
    this.note = null
    if (!power) return
    for (const id of new Set([...this.stored.keys(), ...this.#durable.keys()])) {
      const before = this.#durable.get(id)
      if (before === this.stored.get(id) || random.chance(0.5)) continue
      if (before === undefined) this.stored.delete(id)
      else this.stored.set(id, before)
    }
    this.#durable = new Map(this.stored)
    for (const file of this.stored.values()) {
      if (file.cached !== null && random.chance(0.5)) {
        const { write, before } = file.cached
        const cached = { ...write, bytes: file.bytes.slice(write.position, write.position + write.bytes.length) }
        file.bytes = before
        file.store(cached, () => random.chance(0.5))
      }
      this.#settle(file)
    }
  }

  /** Picks new latencies for the operations in flight. */
  reschedule(): void {
    for (const operation of this.#operations) operation.reschedule()
  }
}

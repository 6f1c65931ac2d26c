/**
 * A write-ahead log file on a simulated disk, used by the real write-ahead log implementation
 * (engine/storage/leveldb/wal-database.ts).
 *
 * Invariants:
 * 1. A completed write survives any crash. A power failure keeps an arbitrary subset of the sectors of a failed or
 *    in-flight write. Killing the process keeps a prefix of them.
 * 2. The observer's note on a write is reported once the write is known to be durable: when the write completes, or
 *    when the next incarnation recovers it.
 */
import { Reader, Writer } from '../../../src/base/codec.js'
import type { Database } from '../../../src/engine/storage/leveldb/database.js'
import type { WalFile } from '../../../src/engine/storage/leveldb/wal.js'
import { WalDatabase } from '../../../src/engine/storage/leveldb/wal-database.js'
import type { SimulatedProcess } from '../world.js'
import type { DatabaseFile, SimulatedDisk } from './disk.js'
import { DiskOperation } from './disk-operation.js'

const sectorBytes = 512
/** The key that holds the number of the last write in the database. Production code never reads it. */
const markerKey = Buffer.from([0xff, 0xff])

interface WriteInFlight {
  readonly bytes: Uint8Array
  readonly position: number
}

export class SimulatedWal {
  readonly operation: DiskOperation
  readonly #disk: SimulatedDisk
  /** The database behind the write-ahead log. */
  readonly #file: DatabaseFile
  #bytes = new Uint8Array(0)
  #inFlight: WriteInFlight | null = null
  /** The number of writes so far, and the notes of those that are not yet known to be durable. */
  #writes = 0
  #unconfirmed: { readonly write: number; readonly note: unknown }[] = []

  constructor(disk: SimulatedDisk, file: DatabaseFile) {
    this.#disk = disk
    this.#file = file
    this.operation = new DiskOperation(disk)
  }

  async open(underlying: Database, process: SimulatedProcess, halfBytes: number): Promise<Database> {
    const randomBytes = (count: number): Uint8Array => process.randomBytes(count)
    const database = await WalDatabase.open({
      database: underlying,
      file: this.#openFile(process),
      randomBytes,
      halfBytes,
    })
    const marker = database.getSync(markerKey)
    this.#reportDurable(marker === undefined ? 0 : new Reader(marker).varint())
    this.#unconfirmed = []
    const { getSync, iterate, snapshot, close } = database
    return {
      ...{ getSync, iterate, snapshot, close },
      batch: () => {
        const note = this.#file.takeNote()
        const batch = database.batch()
        return {
          ...batch,
          write: async (options) => {
            const write = ++this.#writes
            if (note !== null) this.#unconfirmed.push({ write, note })
            batch.put(markerKey, new Writer(8).varint(write).finish())
            await batch.write(options)
            if (process.alive) this.#reportDurable(write)
          },
        }
      },
    }
  }

  /** Reports all writes up to this one as durable. */
  #reportDurable(write: number): void {
    while (this.#unconfirmed.length > 0 && this.#unconfirmed[0]!.write <= write)
      this.#disk.observer.onDurable(this.#unconfirmed.shift()!.note)
  }

  #openFile(process: SimulatedProcess): WalFile {
    const disk = this.#disk
    return {
      read: () =>
        new Promise((resolve) =>
          process.complete(disk.latency(disk.model.readMeanUs), () => resolve(this.#bytes.slice())),
        ),
      write: (bytes, position) =>
        new Promise((resolve, reject) => {
          disk.observer.onOperation()
          if (!process.alive) return
          if (this.#inFlight !== null)
            throw new Error('A write to the write-ahead log was started while another is in flight')
          this.#inFlight = { bytes: bytes.slice(), position }
          this.operation.start(disk.model.syncMeanUs, () => {
            const error = disk.takeFault()
            if (error !== null) {
              this.#tear(true)
              process.complete(0, () => reject(error))
              return
            }
            this.#store(() => true)
            process.complete(0, resolve)
            disk.observer.onOperation()
          })
        }),
      close: async () => {},
    }
  }

  /** Ends the write in flight, and stores only the sectors that match the predicate. */
  #store(isWritten: (sector: number) => boolean): void {
    if (this.#inFlight === null) return
    const { bytes, position } = this.#inFlight
    this.#inFlight = null
    if (position + bytes.length > this.#bytes.length) {
      const longer = new Uint8Array(position + bytes.length)
      longer.set(this.#bytes)
      this.#bytes = longer
    }
    for (let sector = 0; sector * sectorBytes < bytes.length; sector++) {
      const start = sector * sectorBytes
      if (isWritten(sector)) this.#bytes.set(bytes.subarray(start, start + sectorBytes), position + start)
    }
  }

  #tear(power: boolean): void {
    if (this.#inFlight === null) return
    const { random } = this.#disk
    const sectors = Math.ceil(this.#inFlight.bytes.length / sectorBytes)
    const kept = random.pick([0, sectors, random.integer(0, sectors)])
    const isAnywhere = power && random.chance(0.5)
    if (kept === 0 && !isAnywhere) this.#inFlight = null
    if (this.#inFlight !== null && (isAnywhere || kept < sectors)) this.#disk.observer.count('journal-torn')
    this.#store((sector) => (isAnywhere ? random.chance(0.5) : sector < kept))
  }

  crash(power: boolean): void {
    this.operation.cancel()
    this.#tear(power)
  }
}

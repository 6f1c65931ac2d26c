/** Tests the checkpoint algorithm on an in-memory disk, with writes and compactions between any two steps. */
import { expect } from 'chai'
import { UnavailableError } from '../../../../src/base/errors.js'
import { type CheckpointDisk, copyDatabaseFiles } from '../../../../src/engine/storage/leveldb/checkpoint-files.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { failureOf } from '../../../support/conditions.js'
import { newSeed } from '../../../support/seed.js'

/** A database that stores the numbers 1, 2, 3 and so on. Each file holds some of them. */
class MemoryDisk implements CheckpointDisk {
  readonly #random: SeededRandom
  readonly #tables = new Map<number, readonly number[]>()
  readonly #logs = new Map<number, number[]>([[1, []]])
  readonly #copied = new Map<number, readonly number[]>()
  #named: readonly number[] = []
  #nextFile = 2
  isHeld = false
  written = 0
  /** The contents of the checkpoint. */
  result: number[] = []

  constructor(random: SeededRandom) {
    this.#random = random
    for (let step = 0; step < 200; step++) this.#step()
  }

  #step(): void {
    if (!this.isHeld) {
      for (let count = this.#random.integer(0, 5); count > 0; count--)
        [...this.#logs.values()].at(-1)!.push(++this.written)
      if (this.#random.chance(0.3)) this.#logs.set(this.#nextFile++, [])
    }
    if (this.#random.chance(0.5)) this.#compact()
  }

  /** Converts the oldest closed log file to a table, or merges two tables. */
  #compact(): void {
    const from = this.#logs.size > 1 && this.#random.chance(0.5) ? this.#logs : this.#tables
    const chosen = from === this.#logs ? [...from].slice(0, 1) : this.#random.shuffle([...from]).slice(0, 2)
    if (chosen.length === 0) return
    for (const [part] of chosen) from.delete(part)
    this.#tables.set(
      this.#nextFile++,
      chosen.flatMap(([, writes]) => writes),
    )
  }

  async listFiles() {
    this.#step()
    const [tables, logs] = [[...this.#tables.keys()], [...this.#logs.keys()]]
    this.#named = [...tables, ...logs]
    return { tables, logs }
  }

  async linkTable(table: number): Promise<boolean> {
    return this.#copy(table, this.#tables)
  }

  async copyLog(log: number): Promise<boolean> {
    return this.#copy(log, this.#logs)
  }

  #copy(part: number, from: ReadonlyMap<number, readonly number[]>): boolean {
    this.#step()
    const writes = from.get(part)
    if (writes !== undefined) this.#copied.set(part, [...writes])
    return writes !== undefined
  }

  async finish(): Promise<void> {
    this.result = this.#named.flatMap((part) => this.#copied.get(part) ?? []).sort((left, right) => left - right)
  }
}

describe('copying a database incrementally', () => {
  it('captures the state at the time of the write pause, despite concurrent compactions', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    for (let run = 0; run < 200; run++) {
      const disk = new MemoryDisk(random)
      let written = 0
      await copyDatabaseFiles(disk, async (copy) => {
        disk.isHeld = true
        const result = await copy()
        written = disk.written
        disk.isHeld = false
        return result
      })
      expect(disk.result, `seed ${seed}, run ${run}`).to.deep.equal(Array.from({ length: written }, (_, at) => at + 1))
    }
  })

  it('fails with UnavailableError if compactions keep removing its tables', async () => {
    // Compact every table between listing and linking. With random compactions, one would occasionally survive.
    let table = 0
    const disk: CheckpointDisk = {
      listFiles: async () => ({ tables: [++table], logs: [] }),
      linkTable: async () => false,
      copyLog: async () => true,
      finish: async () => {},
    }
    expect(await failureOf(copyDatabaseFiles(disk, (copy) => copy()))).to.be.instanceOf(UnavailableError)
  })
})

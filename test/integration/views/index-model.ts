/**
 * Predicts the outcomes of calls on a view with two unique indexes, and the states in which they leave the indexes. The
 * first release of the application declares `email`, and the second adds `handle`, with one of three functions.
 *
 * Invariant: it knows values and states, but no entries. Between two steps, a built index lists every value.
 */

export interface User {
  readonly email: number
  readonly handle: number
}

export type Field = keyof User
export const fields = ['email', 'handle'] as const
export const variants = ['first', 'reformatted', 'changed'] as const
export type Variant = (typeof variants)[number]

/** A process of the application. `variant` is its function for `handle`. */
export interface Process {
  readonly release: 0 | 1
  readonly variant: Variant
}

/** The changed function agrees with the others only on even handles. */
export const indexKeyOf = (variant: Variant, handle: number): number =>
  variant === 'changed' && handle % 2 === 1 ? -handle : handle

export class IndexModel {
  readonly data = new Map<string, User>()
  readonly states: Record<Field, 'absent' | 'failed' | 'ready'> = { email: 'absent', handle: 'absent' }
  /** The function that the entries of `handle` follow. */
  variant: Variant = 'first'
  /** What builds have found about each function. One that is `due` must be checked again. */
  readonly #verdicts = new Map<Variant, 'agrees' | 'due' | 'differs'>()

  get isAnyReady(): boolean {
    return fields.some((field) => this.states[field] === 'ready')
  }

  declared({ release }: Pick<Process, 'release'>): Field[] {
    return fields.slice(0, release + 1)
  }

  unbuilt(process: Pick<Process, 'release'>): Field[] {
    return this.declared(process).filter((field) => this.states[field] !== 'ready')
  }

  hasDuplicates(field: Field): boolean {
    return new Set([...this.data.values()].map((user) => user[field])).size < this.data.size
  }

  isRefused(variant: Variant): boolean {
    return this.#verdicts.get(variant) === 'differs'
  }

  /** Whether a function differs from that of the built index, and no build has noticed that yet. */
  isUnnoticed(variant: Variant): boolean {
    return !this.isRefused(variant) && (variant === 'changed') !== (this.variant === 'changed')
  }

  #lacksIndex({ release }: Process): boolean {
    return release === 0 && this.states.handle === 'ready'
  }

  /** Returns the allowed outcomes of a write through the view, and applies what precedes it. Null deletes the key. */
  prepareWrite(process: Process, key: string, user: User | null): string[] {
    if (user !== null && this.data.size === 0 && this.unbuilt(process).length > 0) this.build(process, false)
    if (this.#lacksIndex(process)) return ['INDEX_MISMATCH']
    if (user === null) return ['ok']
    if (process.release === 1 && this.states.handle === 'ready' && this.isRefused(process.variant))
      return ['INDEX_MISMATCH']
    if (this.unbuilt(process).some((field) => this.data.get(key)?.[field] !== user[field])) return ['INDEX_NOT_READY']
    const taken = this.taken(process, key, user).map((field) => this.states[field])
    // A failed index may or may not have the entry of a duplicate that exists already.
    return taken.includes('ready') ? ['NOT_UNIQUE'] : taken.includes('failed') ? ['ok', 'NOT_UNIQUE'] : ['ok']
  }

  /** Lists the declared fields in which another key has the same value. */
  taken(process: Process, key: string, user: User): Field[] {
    const isTaken = (field: Field) =>
      [...this.data].some(([other, each]) => other !== key && each[field] === user[field])
    return this.declared(process).filter(isTaken)
  }

  /** Applies a call of `buildIndexes`, and returns its outcome. `missesEntry` says whether a scan would miss one. */
  build(process: Process, repair: boolean, missesEntry = false): string {
    if (this.#lacksIndex(process)) return 'INDEX_MISMATCH'
    const { release, variant } = process
    const isBuilt = release === 1 && this.states.handle === 'ready'
    const agrees = this.#verdicts.get(variant) === 'agrees'
    if (isBuilt && agrees && !repair) return 'ok'
    const others = [...this.#verdicts.keys()].filter((each) => each !== variant && !this.isRefused(each))
    if (isBuilt && missesEntry && others.length > 0) {
      for (const each of agrees ? others : [variant]) this.#verdicts.set(each, 'differs')
      if (!repair) return 'INDEX_MISMATCH'
    }
    if (isBuilt && repair && this.isRefused(variant)) this.states.handle = 'failed'
    const building = this.begin(process)
    const violated = (repair ? this.declared(process) : building).find((field) => this.hasDuplicates(field))
    return violated === undefined ? this.complete(process) : this.fail([...building, violated], 'NOT_UNIQUE')
  }

  /** Registers the unbuilt indexes, and returns them. A refused function that rebuilds one refuses all others. */
  begin(process: Process): Field[] {
    const building = this.unbuilt(process)
    if (building.includes('handle') && this.states.handle === 'failed')
      this.#adopt(process.variant, this.isRefused(process.variant) ? 'differs' : 'due')
    return building
  }

  #adopt(variant: Variant, ofOthers?: 'due' | 'differs'): void {
    for (const other of this.#verdicts.keys())
      if (ofOthers && !this.isRefused(other)) this.#verdicts.set(other, ofOthers)
    this.#verdicts.set(variant, 'agrees')
    this.variant = variant
  }

  fail(failed: readonly Field[], outcome: string): string {
    for (const field of failed) this.states[field] = 'failed'
    return outcome
  }

  complete(process: Process): string {
    for (const field of this.declared(process)) this.states[field] = 'ready'
    if (process.release === 0) return 'ok'
    this.#adopt(process.variant, this.#verdicts.has(process.variant) ? undefined : 'due')
    return 'ok'
  }

  dropHandle(): void {
    this.states.handle = 'absent'
    this.variant = 'first'
    this.#verdicts.clear()
  }

  erase(): void {
    this.data.clear()
    this.states.email = 'absent'
    this.dropHandle()
  }
}

/**
 * Tracks which configuration is in effect. It holds the configuration at the start of the log, followed by those in the
 * log's entries, in index order.
 *
 * 1. A configuration takes effect as soon as its entry is appended, whether committed or not (Raft paper §6), and
 *    ceases to apply if that entry is truncated (hazard D5.42). The last configuration in the log is always the one in
 *    effect.
 * 2. There is always at least one configuration. The first is the one in effect at the index just before the log's
 *    first entry. Compaction advances that index and keeps the configuration, while a snapshot that replaces the log
 *    replaces all configurations (hazards D5.41, D5.42).
 */
import { CorruptionError, InvalidArgumentError } from '../base/errors.js'
import { invariant } from './invariant.js'
import { normalizeConfiguration } from './quorum.js'
import type { Configuration, ConfigurationRecord } from './types.js'

export class Configurations {
  /** Sorted by index. The first record may have any index before the log's first entry. */
  #records: ConfigurationRecord[]

  constructor(records: readonly ConfigurationRecord[], snapshotIndex: number, lastIndex: number) {
    const base = records[0]
    if (base === undefined)
      throw new InvalidArgumentError('`configurations` must contain at least the configuration at the start of the log')
    let previousIndex = -1
    for (const { index } of records) {
      const fits =
        index > previousIndex &&
        index <= lastIndex &&
        (previousIndex === -1 ? index <= snapshotIndex : index > snapshotIndex)
      if (!fits) throw new CorruptionError(`The configuration at index ${index} does not fit in the log`)
      previousIndex = index
    }
    this.#records = records.map(({ index, configuration }) => ({
      index,
      configuration: normalizeConfiguration(configuration),
    }))
  }

  /** The configuration in effect. */
  get current(): Configuration {
    return this.#records[this.#records.length - 1]!.configuration
  }

  /** The index of the entry that holds the current configuration. */
  get currentIndex(): number {
    return this.#records[this.#records.length - 1]!.index
  }

  /** The configuration in effect at an index that the log covers. */
  at(index: number): Configuration {
    let position = this.#records.length - 1
    while (position > 0 && this.#records[position]!.index > index) position--
    return this.#records[position]!.configuration
  }

  /**
   * The configuration in effect at an index, and all later ones. From the commit index on, one of them is the latest
   * committed configuration.
   */
  from(index: number): Configuration[] {
    let position = this.#records.length - 1
    while (position > 0 && this.#records[position]!.index > index) position--
    return this.#records.slice(position).map(({ configuration }) => configuration)
  }

  appended(index: number, configuration: Configuration): void {
    invariant(index > this.currentIndex, 'Configurations must be appended in index order')
    this.#records.push({ index, configuration: normalizeConfiguration(configuration) })
  }

  /** Discards the configurations of truncated entries. */
  truncated(fromIndex: number): void {
    while (this.#records.length > 1 && this.currentIndex >= fromIndex) this.#records.pop()
    invariant(this.currentIndex < fromIndex, 'The configuration at the start of the log must not be truncated')
  }

  /** Discards superseded configurations after the log was compacted up to an index. */
  compacted(index: number): void {
    let position = this.#records.length - 1
    while (position > 0 && this.#records[position]!.index > index) position--
    if (position > 0) this.#records.splice(0, position)
  }

  /** Adopts the configuration of a snapshot at `index`. Later configurations are kept only if `keepsLater` is true. */
  restored(index: number, configuration: Configuration, keepsLater: boolean): void {
    const later = keepsLater ? this.#records.filter((record) => record.index > index) : []
    this.#records = [{ index, configuration: normalizeConfiguration(configuration) }, ...later]
  }
}

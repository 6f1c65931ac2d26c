/** What a shard keeps of the transactions that have not ended, and how its leader has a client finish them. */
import type { Footprint } from '../keys/footprint.js'

/** The part of a transaction that a shard has voted for. It locks its keys and ranges until it is resolved. */
export interface PreparedPart extends Footprint {
  readonly id: string
  readonly home: number
  readonly generation: number
  /** The shard's time from which its leader asks the home for the decision. */
  readonly dueMs: number
}

/** The decision to commit a transaction whose prepared parts may not all be resolved yet. */
export interface CommitRecord {
  readonly id: string
  readonly shards: readonly number[]
  /** The shard's time from which its leader resolves the parts. */
  readonly dueMs: number
}

/** Finishes transactions in the background. It is told of each one repeatedly, until that is gone. */
export interface TransactionRecovery {
  recoverPart(shard: number, part: PreparedPart): void
  recoverCommit(home: number, commit: CommitRecord): void
}

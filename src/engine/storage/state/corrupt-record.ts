/**
 * Creates the errors for corrupt records of a state. They name the user's key, or describe an internal record in words.
 *
 * Invariant: an error has a `key` if and only if the record is a user's value.
 */
import { fromLatin1 } from '../../../base/bytes.js'
import { CorruptionError } from '../../../base/errors.js'
import { printableKey } from '../../../base/printable.js'
import { indexType, recordPrefixLength, shardOfRecord, sizeType, valuePrefix } from './state-layout.js'

/** The length of the group and the area, with which a database key starts. */
const areaPrefixLength = 3

/** The records of a shard, by type (machine/records/records.ts). */
const shardRecords: Readonly<Record<number, string>> = {
  0: 'The revision record',
  2: 'A deduplication record',
  3: 'A block of the watch history',
  4: 'A lease',
  5: 'An entry in the expiry index',
  6: 'The record of unfinished transactions',
  [sizeType]: 'The size record',
}
/** The group's own records, by type. */
const groupRecords: Readonly<Record<string, string>> = {
  a: 'The record of the applied index',
  c: 'The record of the last backup barrier',
  f: 'The record of the last flush',
  o: 'The record of the last installed Raft snapshot',
  p: 'The record of shard ownership',
  r: 'The record of the restored backup',
  t: 'The record of the log time',
}

/** `problem` completes a sentence about the record with this database key. */
export function corruptRecord(databaseKey: string, problem: string, cause?: unknown): CorruptionError {
  return errorFor(databaseKey.slice(areaPrefixLength), problem, cause)
}

/** The error for a key that is known to exist, but has no value. `valueKey` excludes the group and the area. */
export function lostValue(valueKey: string): CorruptionError {
  return errorFor(valueKey, 'is missing, although the index lists the key')
}

function errorFor(key: string, problem: string, cause?: unknown): CorruptionError {
  return new CorruptionError(`${describeRecord(key)} ${problem}`, 'CORRUPTION', {
    key: key.startsWith(valuePrefix) ? userKeyOf(key) : undefined,
    ...(cause !== undefined && { cause }),
  })
}

/** Names a record, as the subject of a sentence. `key` excludes the group and the area. */
export function describeRecord(key: string): string {
  if (key === '') return 'The pointer to the current state'
  if (key.startsWith(valuePrefix)) return `The value of the key ${printableKey(userKeyOf(key))}`
  const [shard, type] = [shardOfRecord(key), key.charCodeAt(2)]
  if (type === indexType) return `The index entry of the key ${printableKey(userKeyOf(key))}`
  const ofShard = shardRecords[type] && `${shardRecords[type]} of shard ${shard}`
  return (shard === 0xffff ? groupRecords[key.charAt(2)] : ofShard) ?? 'A record with an invalid key'
}

const userKeyOf = (key: string) => fromLatin1(key.slice(recordPrefixLength))

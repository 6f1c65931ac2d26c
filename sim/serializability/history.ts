/**
 * The input and the output of the serializability checker, as plain JSON.
 *
 * Every key holds a list of numbers, which starts empty and only grows. No number is appended to a key twice, so each
 * read reveals the order of all earlier writes of its key. A plain call or a backup is recorded as a short
 * transaction, and a scan as a read of every key of a fixed set in its range, the absent ones included.
 */

export type MicroOperation =
  | { readonly kind: 'append'; readonly key: string; readonly element: number }
  /** An absent key reads as the empty list. */
  | { readonly kind: 'read'; readonly key: string; readonly list: readonly number[] }

export interface TransactionRecord {
  /** Names the caller in reports. */
  readonly process: string | number
  /** All records use one clock. Equal times count as concurrent. */
  readonly start: number
  /** Ignored unless the outcome is `ok`: a transaction with an unknown outcome may commit at any later time. */
  readonly end: number
  /** `failed` promises that the transaction had no effect. */
  readonly outcome: 'ok' | 'failed' | 'unknown'
  /** In program order. If the function ran several times, these are the operations of its last run. */
  readonly operations: readonly MicroOperation[]
}

export type AnomalyKind =
  /** A cycle of write-write edges (Adya's G0). */
  | 'write-cycle'
  /** A cycle of write-write and write-read edges (G1c). */
  | 'circular-information-flow'
  /** A cycle that needs a read-write edge (G2): a lost update, read skew, write skew or a phantom. */
  | 'anti-dependency-cycle'
  /** A cycle that needs a real-time edge, such as a stale read. */
  | 'real-time-cycle'
  /** A read shows an element of a failed transaction (G1a). */
  | 'aborted-read'
  /** A read shows some, but not all, of a transaction's appends to a key (G1b). */
  | 'intermediate-read'
  /** Neither of two reads of a key is a prefix of the other. */
  | 'incompatible-orders'
  | 'lost-element'
  | 'doubled-element'
  /** A read shows an element that no transaction appended. */
  | 'unwritten-element'
  /** A read contradicts the other operations of its own transaction. */
  | 'internal-inconsistency'

export interface Anomaly {
  readonly kind: AnomalyKind
  readonly message: string
  /** The positions in the history of the transactions involved. */
  readonly transactions: readonly number[]
}

const SHOWN_ELEMENTS = 6
const SHOWN_OPERATIONS = 12

export function describeList(list: readonly number[]): string {
  return `[${list.length > SHOWN_ELEMENTS ? '... ' : ''}${list.slice(-SHOWN_ELEMENTS).join(' ')}]`
}

export function describeTransaction(history: readonly TransactionRecord[], position: number): string {
  const { process, start, end, outcome, operations } = history[position]!
  const shown = operations
    .slice(0, SHOWN_OPERATIONS)
    .map((step) => `${step.kind} ${step.key} ${step.kind === 'append' ? step.element : describeList(step.list)}`)
  if (operations.length > SHOWN_OPERATIONS) shown.push('...')
  return `T${position} (process ${process}, ${start} to ${end}, ${outcome}): ${shown.join(', ')}`
}

/**
 * The metadata of a data directory: the cluster and node that it belongs to, how that cluster began, the node's
 * advertised address, the last cluster map that it saw, and the replicas that it holds.
 *
 * The identity record is written once, to both databases, before anything else. The other records are in the log
 * database, where every write is synced. Directories of 0.1.0-preview have no bootstrap record and no address.
 *
 * Invariants:
 * 1. A directory serves only the node and cluster for which it was created. Any other use is refused before a byte is
 *    changed.
 * 2. A replica participates only once its record is durable, and the record is deleted last when the replica is
 *    destroyed. Its incarnation is therefore never reused by another replica.
 */
import { Reader, Writer } from '../../../base/codec.js'
import { RefusedError } from '../../../base/errors.js'
import type { MemberId, NodeId } from '../../../base/node-id.js'
import type { Database, DatabaseBatch } from '../leveldb/database.js'
import { identityKey, nodeVersion, nodeVersions, unknownFormatError } from './format-version.js'

export const storedMapKey = Buffer.from([0x00, 0x01])
const replicaPrefix = [0x00, 0x02]
export const admissionKey = Buffer.from([0x00, 0x03])
const bindingPrefix = [0x00, 0x04]
const bootstrapKey = Buffer.from([0x00, 0x05])
const advertisedAddressKey = Buffer.from([0x00, 0x06])
const loneStartKey = Buffer.from([0x00, 0x0c])
const cloneMarkKey = Buffer.from([0x00, 0x0d])
const replicaVersion = 1

export interface Identity {
  readonly nodeId: string
  readonly clusterId: string
  /**
   * The cluster id with which the directory was created; for an initial member, the id of its list of initial members.
   * It never changes, so it shows that the two databases belong together even if `clusterId` changes.
   */
  readonly originId: string
  /** Distinguishes this directory from the node's earlier ones: 0 for an initial member's first, otherwise random. */
  readonly directoryId: number
}

/** A replica that is stored in this directory. */
export interface ReplicaRecord {
  readonly group: number
  /** Distinguishes this replica from earlier ones of the same node and group: 0 at bootstrap, otherwise random. */
  readonly incarnation: number
  /**
   * The group's members at its creation. Empty for a replica that joined later, which learns the members from its log.
   */
  readonly initialMembers: readonly MemberId[]
  /** The replica is being destroyed. It no longer participates in its group, and its data is being deleted. */
  readonly isPendingDeletion: boolean
}

/** Reads a database's identity, or returns undefined for a new database. Throws CorruptionError. */
export function readIdentity(database: Database): Identity | undefined {
  const bytes = database.getSync(identityKey)
  return bytes && decodeIdentity(bytes)
}

export function decodeIdentity(bytes: Uint8Array): Identity {
  const reader = new Reader(bytes)
  const version = reader.u8()
  if (!nodeVersions.includes(version))
    throw unknownFormatError(
      `The data directory was written by another version of quorate (identity version ${version}); open it with that version`,
    )
  const identity: Identity = {
    nodeId: reader.text(),
    clusterId: reader.text(),
    originId: reader.text(),
    directoryId: reader.u32(),
  }
  reader.end()
  return identity
}

export function putIdentity(batch: DatabaseBatch, { nodeId, clusterId, originId, directoryId }: Identity): void {
  batch.put(
    identityKey,
    new Writer().u8(nodeVersion).text(nodeId).text(clusterId).text(originId).u32(directoryId).finish(),
  )
}

/** Reads the encoded cluster map that was last stored in a log database. */
export function readMap(log: Database): Uint8Array | undefined {
  return log.getSync(storedMapKey)
}

export function putMap(batch: DatabaseBatch, map: Uint8Array): void {
  batch.put(storedMapKey, map)
}

/**
 * What a node is waiting for before it participates: the responses of the other initial members (`founding`), or its
 * entry in the cluster map (`joining`).
 */
export interface PendingAdmission {
  readonly kind: 'founding' | 'joining'
  /**
   * The id that the directory will have if the node joins. During bootstrap, it distinguishes this directory from other
   * directories of the same node.
   */
  readonly directoryId: number
  /**
   * For an initial member, the id of its list of initial members. Directories of 0.1.0-preview use the identity's
   * `originId` instead.
   */
  readonly listId?: string
}

/** Returns undefined if the node is, or once was, in the cluster map. */
export function readPendingAdmission(log: Database): PendingAdmission | undefined {
  const bytes = log.getSync(admissionKey)
  return bytes && decodePendingAdmission(bytes)
}

export function decodePendingAdmission(bytes: Uint8Array): PendingAdmission {
  const reader = new Reader(bytes)
  const admission: PendingAdmission = {
    kind: reader.u8() === 1 ? 'founding' : 'joining',
    directoryId: reader.u32(),
  }
  return reader.remaining === 0 ? admission : { ...admission, listId: reader.text() }
}

export function putPendingAdmission(batch: DatabaseBatch, admission: PendingAdmission | null): void {
  if (admission === null) {
    batch.del(admissionKey)
    return
  }
  const writer = new Writer(32).u8(admission.kind === 'founding' ? 1 : 2).u32(admission.directoryId)
  if (admission.listId !== undefined) writer.text(admission.listId)
  batch.put(admissionKey, writer.finish())
}

/** Reads the directory id that another initial member presented during bootstrap. */
export function readBinding(log: Database, member: NodeId): number | undefined {
  const bytes = log.getSync(bindingKey(member))
  return bytes === undefined ? undefined : new Reader(bytes).u32()
}

export function putBinding(batch: DatabaseBatch, member: NodeId, directoryId: number): void {
  batch.put(bindingKey(member), new Writer(4).u32(directoryId).finish())
}

function bindingKey(member: NodeId): Uint8Array {
  return Buffer.concat([Buffer.from(bindingPrefix), Buffer.from(member)])
}

function replicaKey(group: number): Uint8Array {
  return Buffer.from([...replicaPrefix, group >> 8, group & 0xff])
}

/** Reads the records of all replicas from a directory's log database. */
export async function readReplicas(log: Database): Promise<ReplicaRecord[]> {
  const found: ReplicaRecord[] = []
  const iterator = log.iterate({ gte: Buffer.from(replicaPrefix), lt: Buffer.from([0x00, 0x03]) })
  try {
    for (;;) {
      const page = await iterator.nextv(1000)
      if (page.length === 0) return found
      for (const [key, value] of page) {
        const reader = new Reader(value)
        if (reader.u8() !== replicaVersion)
          throw unknownFormatError(
            'The data directory holds a replica written by another version of quorate; open it with that version',
          )
        const isPendingDeletion = reader.u8() === 1
        const incarnation = reader.u32()
        const initialMembers: MemberId[] = []
        for (let remaining = reader.count(1); remaining > 0; remaining--) initialMembers.push(reader.text())
        reader.end()
        found.push({
          group: key[2]! * 256 + key[3]!,
          incarnation,
          initialMembers: initialMembers,
          isPendingDeletion,
        })
      }
    }
  } finally {
    await iterator.close()
  }
}

export function putReplica(
  batch: DatabaseBatch,
  { group, incarnation, initialMembers, isPendingDeletion }: ReplicaRecord,
): void {
  const writer = new Writer()
    .u8(replicaVersion)
    .u8(isPendingDeletion ? 1 : 0)
    .u32(incarnation)
    .varint(initialMembers.length)
  for (const member of initialMembers) writer.text(member)
  batch.put(replicaKey(group), writer.finish())
}

export function deleteReplica(batch: DatabaseBatch, group: number): void {
  batch.del(replicaKey(group))
}

/**
 * Throws RefusedError `WRONG_NODE` or `WRONG_CLUSTER` unless the directory belongs to the expected node and cluster.
 */
export function checkIdentity(
  location: string,
  found: Identity,
  expected: { nodeId?: string | undefined; clusterId?: string | undefined },
): void {
  if (expected.nodeId !== undefined && found.nodeId !== expected.nodeId) {
    throw new RefusedError(
      'WRONG_NODE',
      `${location} belongs to node ${found.nodeId}, not to ${expected.nodeId}; check the node id and the data directory`,
    )
  }
  if (
    expected.clusterId !== undefined &&
    found.clusterId !== expected.clusterId &&
    found.originId !== expected.clusterId
  ) {
    throw new RefusedError(
      'WRONG_CLUSTER',
      `${location} belongs to cluster ${found.clusterId}, not to ${expected.clusterId}; check the cluster id and the data directory`,
    )
  }
}

/**
 * The list of initial members with which this node bootstrapped. Members that were configured with the same list and
 * start later bootstrap from it too.
 */
export interface BootstrapRecord {
  readonly listId: string
  /** The encoded initial cluster map. */
  readonly map: Uint8Array
}

/** The address that a node advertised at its last start, and the candidates from which it was chosen. */
export interface AdvertisedAddressRecord {
  /** The node's own address in the list of initial members, or an empty string if it has none. */
  readonly listed: string
  /** The address that the transport reported. */
  readonly transport: string
  /** The address that was advertised: one of the other two, or one from an earlier start. */
  readonly address: string
}

export function readBootstrapRecord(log: Database): BootstrapRecord | undefined {
  const bytes = log.getSync(bootstrapKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { listId: reader.text(), map: Buffer.from(reader.bytes()) }
}

export function putBootstrapRecord(batch: DatabaseBatch, { listId, map }: BootstrapRecord): void {
  batch.put(bootstrapKey, new Writer(map.length + 32).text(listId).bytes(map).finish())
}

export function readAdvertisedAddress(log: Database): AdvertisedAddressRecord | undefined {
  const bytes = log.getSync(advertisedAddressKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { listed: reader.text(), transport: reader.text(), address: reader.text() }
}

export function putAdvertisedAddress(
  batch: DatabaseBatch,
  { listed, transport, address }: AdvertisedAddressRecord,
): void {
  batch.put(advertisedAddressKey, new Writer(128).text(listed).text(transport).text(address).finish())
}

/** The record of a node that has created a cluster alone and from nothing (cluster/identity/second-cluster.ts). */
export interface LoneStart {
  /** The cluster that was created. The record is void if the directory has another id, as after a recovery. */
  readonly clusterId: string
  /** By the wall clock. */
  readonly atMs: number
  /** The earlier cluster that counts on this node, and the address of its member that has shown that. */
  readonly earlier?: { readonly clusterId: string; readonly address: string }
}

export function readLoneStart(log: Database): LoneStart | undefined {
  const bytes = log.getSync(loneStartKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  const start = { clusterId: reader.text(), atMs: reader.varint() }
  return reader.remaining === 0 ? start : { ...start, earlier: { clusterId: reader.text(), address: reader.text() } }
}

export function putLoneStart(batch: DatabaseBatch, start: LoneStart | null): void {
  if (start === null) {
    batch.del(loneStartKey)
    return
  }
  const writer = new Writer(128).text(start.clusterId).varint(Math.max(0, Math.floor(start.atMs)))
  if (start.earlier !== undefined) writer.text(start.earlier.clusterId).text(start.earlier.address)
  batch.put(loneStartKey, writer.finish())
}

/** The record of a data directory that was refused as a clone (cluster/identity/clone-guard.ts). */
export interface CloneMark {
  /** The mark is void if the directory has another cluster id, as after a recovery. */
  readonly clusterId: string
  /** The address at which the original was running. */
  readonly original: string
}

export function readCloneMark(log: Database): CloneMark | undefined {
  const bytes = log.getSync(cloneMarkKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { clusterId: reader.text(), original: reader.text() }
}

export function putCloneMark(batch: DatabaseBatch, mark: CloneMark | null): void {
  if (mark === null) batch.del(cloneMarkKey)
  else batch.put(cloneMarkKey, new Writer(96).text(mark.clusterId).text(mark.original).finish())
}

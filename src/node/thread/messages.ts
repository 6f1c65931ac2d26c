/**
 * What the two threads of a member can ask of each other through their link. Both load the same release, so none of
 * this is a stored or wire format.
 */

import type { MessagePort } from 'node:worker_threads'
import type { NodeId } from '../../base/node-id.js'
import type { S3Credentials } from '../../base/urls.js'
import type { Announcement } from '../../cluster/check/messages.js'
import type { GroupStatus } from '../../engine/group-status.js'
import type { UpgradeProgress } from '../../engine/migrations/upgrade-progress.js'
import type { JobStatus } from '../../mapreduce/index.js'
import type { Consistency, ReplyStatus, RequestKind } from '../../protocol/messages/kv-protocol.js'
import type { LinkListener } from '../../shard/client/links.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import type { AddressBook } from '../../shard/router.js'
import type { NodeFacts } from '../../status/findings.js'
import type { MeasuredStatus } from '../../status/node-status.js'
import type { DiagnosticsMessage } from '../../status/notices.js'
import type { TransportRecipe } from '../../transport/portable.js'
import type { PeerListener, Refusal, RequestOptions, Sender } from '../../transport/rpc/messenger.js'
import type { TcpRefusal, TcpSecurity } from '../../transport/tcp.js'
import type { Address } from '../../transport/transport.js'
import type { MemberOptions } from '../options.js'
import type { ClonedError } from './cloned-errors.js'
import type { CredentialUse } from './credential-functions.js'
import type { Link } from './link.js'

/** The options of a member that are plain data and concern its engine. */
export type EngineOptions = Omit<
  MemberOptions,
  'transport' | 'logger' | 'runtime' | 'openDatabase' | 'onUpgrade' | 'jobs' | 'locks'
>

/** The `workerData` of the engine's thread. */
export interface ThreadData {
  readonly options: EngineOptions
  readonly transport: TransportRecipe
  readonly port: MessagePort
  readonly answers: MessagePort
  readonly memory: SharedArrayBuffer
  /** Defaults of Node.js that an application can set, and that a new thread does not inherit. */
  readonly network: { readonly resultOrder: 'ipv4first' | 'verbatim'; readonly autoSelectFamily: boolean }
}

/** The engine's part of the node's status. */
export interface EngineReport {
  readonly facts: Omit<NodeFacts, 'failure'>
  readonly failure: ClonedError
  readonly whyWaiting: string | undefined
  readonly routes: Required<Routes>
}

export interface Routes {
  /** Omitted if the application's thread has it already. */
  readonly map?: ClusterMap
  readonly addresses: AddressBook
  /** Orders the routes, which arrive both in messages and in the answers to queries. */
  readonly sequence: number
}

export interface Opened {
  readonly address: Address
  readonly location: string
  readonly report: EngineReport
}

export interface EngineFunctions {
  /** Sends a request of the application's KV client. */
  request(
    target: NodeId,
    requestId: number,
    kind: RequestKind,
    consistency: Consistency,
    group: number,
    payload: Uint8Array,
  ): void
  checkLink(node: NodeId): void
  callPeer(
    to: Address,
    method: string,
    payload: Uint8Array,
    options: Omit<RequestOptions, 'signal'>,
    signal: AbortSignal,
  ): Promise<Uint8Array>
  /** Passes the requests of peers for this method on to `handlePeer`. */
  forwardMethod(method: string): void
  startServing(): void
  refreshMap(): void
  latestMap(timeoutMs: number | undefined, signal: AbortSignal): Promise<ClusterMap>
  /** Changes the cluster map with the function that `applyChange` runs for this id. */
  changeMap(changeId: number, announces: boolean, signal: AbortSignal): Promise<ClusterMap | undefined>
  hearCheck(announcement: Announcement): void
  refreshChecks(timeoutMs: number | undefined, signal: AbortSignal): Promise<void>
  reportRefusal(refusal: Refusal): void
  report(): EngineReport
  measure(signal: AbortSignal): Pick<MeasuredStatus, 'metrics'> & { readonly report: EngineReport }
  hasPolledGroups(): boolean
  /** Does nothing. As a query, it waits for everything that was requested before. */
  settle(): void
  /** Does nothing. The response shows that the thread is not blocked. */
  ping(signal: AbortSignal): void
  /** Stops the thread for good, without closing anything, because the process is exiting. */
  halt(): void
  secure(security: TcpSecurity): void
  sendFrame(to: Address, frame: Uint8Array): void
  closeTransport(signal: AbortSignal): Promise<void>
  /** Stops the background work of the status, which from now on says that the node is closed. */
  beginClosing(): void
  /** Closes the member. `closed` reports the end. */
  close(): void
}

export interface ApplicationFunctions {
  /** The thread has loaded its modules and built its transport, and has not touched the data directory yet. */
  loaded(): void
  opened(opened: Opened): void
  failedToOpen(error: ClonedError): void
  closed(report: EngineReport, error: ClonedError | null): void
  /** Follows `closed`, when the data directory is unlocked. A hung disk delays it. */
  unlocked(): void
  reply(requestId: number, status: ReplyStatus, body: Uint8Array, from: Address): void
  /** The node has joined its cluster, so the client may send. */
  released(): void
  routes(routes: Routes): void
  linkEvent: LinkListener
  peerState: PeerListener
  handlePeer(method: string, from: Sender, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array>
  applyChange(changeId: number, map: ClusterMap, signal: AbortSignal): Promise<ClusterMap | null>
  credentials(use: CredentialUse, signal: AbortSignal): Promise<S3Credentials>
  runningJobs(signal: AbortSignal): readonly JobStatus[]
  failure(error: ClonedError, corruptGroup: number | undefined): void
  status(status: GroupStatus): void
  refused(refusal: Refusal): void
  notice(message: DiagnosticsMessage): void
  warning(warning: ClonedError): void
  upgradeProgress(progress: UpgradeProgress): void
  connectionRefused(kind: TcpRefusal, remote: string, detail: string): void
}

/** The link as the application's thread holds it. */
export type EngineLink = Link<ApplicationFunctions, EngineFunctions>
/** The link as the engine's thread holds it. */
export type ApplicationLink = Link<EngineFunctions, ApplicationFunctions>

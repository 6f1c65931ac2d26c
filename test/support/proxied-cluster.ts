/**
 * ProxiedCluster runs members and clients over `tcp()`, with a LinkProxy that can break single links.
 *
 * The proxy cannot tell who has dialled an encrypted connection. Members with a secret therefore advertise their own
 * ports and have their own threads. Only the connections from this thread, which runs the clients, to the first member go
 * through the proxy.
 */
import { Socket } from 'node:net'
import { join } from 'node:path'
import { Seams } from '../../sim/nodes/seams.js'
import type { MemberOptions, Node } from '../../src/index.js'
import type { TcpOptions, TcpTransport } from '../../src/transport/tcp.js'
import { clientEnd, LinkProxy, type ProxiedNode } from '../processes/support/link-proxy.js'
import { until } from './conditions.js'
import { freePorts, withTempDirectory } from './directories.js'
import { type Build, currentBuild } from './released-build.js'
import { onOwnThread, usualThreadMode } from './thread-mode.js'

export const patient = { timeoutMs: 60_000 }

export class ProxiedCluster {
  readonly nodes = new Map<string, Node>()
  readonly transports = new Map<string, TcpTransport>()
  /** What the members and their transports have refused. */
  readonly refusals: unknown[] = []
  readonly proxy: LinkProxy
  readonly #clients: Node[] = []
  readonly #seams = new Seams()
  readonly #directory: string
  readonly #members: readonly ProxiedNode[]
  readonly #security: TcpOptions | undefined

  private constructor(directory: string, members: readonly ProxiedNode[], security: TcpOptions | undefined) {
    this.#directory = directory
    this.#members = members
    this.#security = security
    this.proxy = new LinkProxy(members, 1)
    if (security !== undefined) this.#redirectClients()
  }

  /** Calls `test` with a cluster whose members have yet to be started, and then closes it. */
  static run(ids: string[], test: (cluster: ProxiedCluster) => Promise<void>, security?: TcpOptions): Promise<void> {
    return withTempDirectory(async (directory) => {
      const addresses = (await freePorts(2 * ids.length)).map((port) => `127.0.0.1:${port}`)
      const members = ids.map((id) => ({ id, target: addresses.pop()!, address: addresses.pop()! }))
      const cluster = new ProxiedCluster(directory, members, security)
      try {
        await cluster.proxy.open()
        await test(cluster)
      } finally {
        await cluster.#close()
      }
    })
  }

  #redirectClients(): void {
    const { target, address } = this.#members[0]!
    this.#seams.replace(Socket, 'connect', (connect) => {
      return function (...parameters) {
        const options = parameters.flat()[0] as unknown as { port: number; allowHalfOpen?: boolean }
        // Only the proxy's own connections are half-open.
        if (target.endsWith(`:${options.port}`) && !options.allowHalfOpen) options.port = Number(address.split(':')[1])
        return connect.apply(this, parameters)
      }
    })
  }

  addressOf(id: string): string {
    const { target, address } = this.#members.find((member) => member.id === id)!
    return this.#security === undefined ? address : target
  }

  /** Returns the options of a member, with those of its transport in place of the transport. */
  optionsOf(id: string) {
    const nodes = this.#members.map((member) => ({ id: member.id, address: this.addressOf(member.id) }))
    const listen = this.#members.find((member) => member.id === id)!.target
    return {
      id,
      location: join(this.#directory, id),
      transport: { ...this.#security, listen, advertise: this.addressOf(id) },
      bootstrap: { nodes, groups: 2, shards: 8 },
    }
  }

  async start(id: string, build: Build = currentBuild, overrides: Partial<MemberOptions> = {}): Promise<Node> {
    const options = this.optionsOf(id)
    const transport = build.tcp({ ...options.transport, onRefused: (...refusal) => this.refusals.push(refusal) })
    const mode = this.#security === undefined ? usualThreadMode : onOwnThread
    const requestTimeoutMs = patient.timeoutMs
    const node = await build.openNode({ ...options, requestTimeoutMs, ...mode, ...overrides, transport })
    node.on('refused', (refusal) => this.refusals.push(refusal))
    this.nodes.set(id, node)
    this.transports.set(id, transport)
    return node
  }

  /** Starts all members, and drains all but the first, so that no election can change which link a request needs. */
  async startWithOneHolder(overridesOf: (id: string) => Partial<MemberOptions> = () => ({})): Promise<Node[]> {
    const ids = this.#members.map(({ id }) => id)
    const bootstrap = { ...this.optionsOf(ids[0]!).bootstrap, replicas: 1 }
    const nodes = await Promise.all(ids.map((id) => this.start(id, currentBuild, { bootstrap, ...overridesOf(id) })))
    for (const id of ids.slice(1)) await nodes[0]!.cluster.drain(id, patient)
    // A drain resolves before the replicas have moved, and a group needs both nodes while it changes its only voter.
    const roles = () => nodes.map((node) => node.status().groups.map(({ role }) => role))
    await until(() => roles().every((each, at) => each.join() === (at === 0 ? 'leader,leader,leader' : '')), roles)
    return nodes
  }

  async stop(id: string): Promise<void> {
    await this.nodes.get(id)!.close()
    this.nodes.delete(id)
  }

  async openClient(options: TcpOptions = {}, build: Build = currentBuild, overrides = {}): Promise<Node> {
    const client = await build.openNode({
      role: 'client',
      seeds: this.#members.map(({ id }) => this.addressOf(id)),
      transport: build.tcp(options),
      requestTimeoutMs: patient.timeoutMs,
      ...overrides,
    })
    this.#clients.push(client)
    return client
  }

  /** Holds back all bytes on the connections that a member, or else any client, has dialled to a member. */
  silence(to: string, from = clientEnd): void {
    this.proxy.link(from, to).set({ holdForward: true, holdBackward: true })
  }

  /** Resets the connections of the clients to a member, and closes the member's port on the proxy. */
  async refuse(to: string): Promise<void> {
    await this.proxy.refuse(to)
    this.proxy.link(clientEnd, to).disconnect({ how: 'rst', midFrame: false })
  }

  async #close(): Promise<void> {
    await Promise.allSettled(this.#clients.map((client) => client.close()))
    await Promise.allSettled([...this.nodes.values()].map((node) => node.close()))
    await this.proxy.close()
    this.#seams.remove()
  }
}

/**
 * Network owns hosts in network namespaces, the bridge between them, and the faults of their links.
 *
 * Invariants:
 * 1. The bridge has a namespace of its own. No link or rule of the machine changes, and no packet leaves the network.
 * 2. Packets are dropped on the bridge, and the ARP tables are static. The sender's kernel therefore reports no error.
 * 3. Faults add up until `heal` is called.
 */
import type { ChildProcess } from 'node:child_process'
import { killChild } from '../child.js'
import { delayDevice, macAddress, startDelayLine } from './delay-line.js'
import { type Command, Namespace, run } from './namespace.js'

/** Stands for every host in `drop`. */
export const anyHost = '*'

const subnet = '192.0.2'

interface Host {
  readonly number: number
  readonly ip: string
  /** The host's device on the bridge. */
  readonly port: string
  readonly namespace: Namespace
}

export class Network {
  readonly #bridge: Namespace
  readonly #hosts = new Map<string, Host>()
  readonly #throttled = new Set<Host>()
  #delayLine: ChildProcess | undefined
  #roundTripMs = 0

  private constructor(bridge: Namespace) {
    this.#bridge = bridge
  }

  /** Returns what this machine lacks for a network, or null. Any later failure is a real one. */
  static async missingRequirement(): Promise<string | null> {
    const checks: Record<string, Command> = {
      'the permission to create network namespaces': ['unshare', '--net', 'true'],
      iproute2: ['ip', '-V'],
      nftables: ['nft', '--version'],
      'a C compiler': ['cc', '--version'],
      '/dev/net/tun': ['test', '-w', '/dev/net/tun'],
    }
    for (const [requirement, command] of Object.entries(checks))
      if ((await run(command).catch(() => null)) === null) return requirement
    return null
  }

  static async create(names: readonly string[]): Promise<Network> {
    const network = new Network(await Namespace.create())
    try {
      await network.#setUpBridge()
      for (const name of names) await network.#addHost(name)
      await network.delay(0)
      return network
    } catch (error) {
      await network.close()
      throw error
    }
  }

  async #setUpBridge(): Promise<void> {
    this.#delayLine = await startDelayLine(this.#bridge)
    await this.#bridge.configure('ip', [
      'link add br0 up type bridge',
      `link set ${delayDevice} master br0 txqueuelen 10000 up`,
      `link set ${delayDevice} type bridge_slave learning off`,
    ])
    await this.#bridge.configure('nft', [
      'add table bridge faults',
      'add chain bridge faults drops { type filter hook forward priority 0; }',
    ])
  }

  async #addHost(name: string): Promise<void> {
    const number = this.#hosts.size + 1
    const host = { number, ip: `${subnet}.${number}`, port: `port${number}`, namespace: await Namespace.create() }
    this.#hosts.set(name, host)
    await this.#bridge.configure('ip', [
      `link add ${host.port} up master br0 type veth peer name eth0 netns ${host.namespace.path}`,
      `link set ${host.port} type bridge_slave learning off flood off mcast_flood off`,
    ])
    await this.#bridge.configure('bridge', [`fdb add ${macAddress(number)} dev ${host.port} master static`])
    await host.namespace.configure('ip', [
      'link set lo up',
      // With segmentation offload, the bridge would see and drop packets of 64 KiB.
      `link set eth0 address ${macAddress(number)} gso_max_segs 1 up`,
      `address add ${host.ip}/24 dev eth0`,
    ])
  }

  #host(name: string): Host {
    const host = this.#hosts.get(name)
    if (host === undefined) throw new Error(`The network has no host "${name}"`)
    return host
  }

  ipOf(name: string): string {
    return this.#host(name).ip
  }

  /** Returns a command that runs a program on a host. The caller starts and stops it. */
  command(name: string, ...command: Command): Command {
    return this.#host(name).namespace.command(...command)
  }

  /** Drops the packets in one direction. */
  drop(from: string, to: string): Promise<void> {
    return this.#dropMatching(this.#direction(from, to))
  }

  /** Drops the packets between two hosts in both directions, or all packets of one host. */
  cut(one: string, other = anyHost): Promise<void> {
    return this.#dropMatching(this.#direction(one, other), this.#direction(other, one))
  }

  /** Drops a random share of all packets. */
  lose(percent: number): Promise<void> {
    return this.#dropMatching(`numgen random mod 100 < ${percent}`)
  }

  #direction(from: string, to: string): string {
    const [source, destination] = [from, to].map((name) => (name === anyHost ? `${subnet}.0/24` : this.ipOf(name)))
    return `ip saddr ${source} ip daddr ${destination}`
  }

  #dropMatching(...matches: string[]): Promise<void> {
    // A delayed packet crosses the bridge twice, and only its second crossing counts.
    const rules = matches.map((match) => `add rule bridge faults drops oifname != "${delayDevice}" ${match} drop`)
    return this.#bridge.configure('nft', rules)
  }

  /** Sets the round trip time between all hosts. */
  async delay(roundTripMs: number): Promise<void> {
    this.#roundTripMs = roundTripMs
    const hosts = [...this.#hosts.values()]
    const neighbors = hosts.map(
      ({ ip, number }) => `neighbor replace ${ip} dev eth0 lladdr ${macAddress(number, roundTripMs / 2)} nud permanent`,
    )
    await Promise.all(hosts.map(({ namespace }) => namespace.configure('ip', neighbors)))
  }

  /** Limits each direction of a host's link. Packets that would queue for more than 100 ms are dropped. */
  async throttle(name: string, megabitsPerSecond: number): Promise<void> {
    const host = this.#host(name)
    this.#throttled.add(host)
    await this.#setQueue(host, 'replace', `tbf rate ${megabitsPerSecond}mbit burst 16kb latency 100ms`)
  }

  async #setQueue({ namespace, port }: Host, verb: string, queue = ''): Promise<void> {
    await namespace.configure('tc', [`qdisc ${verb} dev eth0 root ${queue}`])
    await this.#bridge.configure('tc', [`qdisc ${verb} dev ${port} root ${queue}`])
  }

  /** Ends all faults. */
  async heal(): Promise<void> {
    for (const host of this.#throttled) await this.#setQueue(host, 'delete')
    this.#throttled.clear()
    if (this.#roundTripMs > 0) await this.delay(0)
    await this.#bridge.configure('nft', ['flush chain bridge faults drops'])
  }

  /** Returns the local ports of the TCP connections from one host to another that are in a state. */
  async ports(from: string, to: string, state: 'established' | 'syn-sent'): Promise<number[]> {
    const table = await run(this.command(from, 'ss', '-Htn', 'state', state, 'dst', this.ipOf(to)))
    return [...table.matchAll(/^[^:]+:(\d+)/gm)].map(([, port]) => Number(port))
  }

  /** Ends all drops, except for the connections on these TCP ports, as a firewall that has lost its state does. */
  dropOnlyPorts(ports: readonly number[]): Promise<void> {
    const rules = ['sport', 'dport'].map((end) => `add rule bridge faults drops tcp ${end} { ${ports.join()} } drop`)
    return this.#bridge.configure('nft', ['flush chain bridge faults drops', ...rules])
  }

  /** Returns the bytes that these hosts have sent, including headers and the packets that the bridge has dropped. */
  async sentBytes(names: Iterable<string> = this.#hosts.keys()): Promise<number> {
    const ports = [...names].map((name) => this.#host(name).port)
    const links: { ifname: string; stats64: { rx: { bytes: number } } }[] = JSON.parse(
      await run(this.#bridge.command('ip', '-json', '-stats', 'link')),
    )
    return links.reduce((sum, { ifname, stats64 }) => sum + (ports.includes(ifname) ? stats64.rx.bytes : 0), 0)
  }

  async close(): Promise<void> {
    if (this.#delayLine !== undefined) await killChild(this.#delayLine)
    for (const { namespace } of this.#hosts.values()) namespace.close()
    this.#bridge.close()
  }
}

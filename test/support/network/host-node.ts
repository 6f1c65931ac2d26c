/** Opens a quorate node on a host of the test network. Its transport has default options, and the secret it requires. */
import { join } from 'node:path'
import { type BootstrapOptions, type ClusterNode, type Node, type NodeOptions, openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import type { Network } from './network.js'

const secret = 'a secret that never leaves the test network'

export interface HostNodeOptions extends Pick<NodeOptions, 'requestTimeoutMs' | 'attemptTimeoutMs' | 'locks'> {
  /** The node is a client unless `bootstrap` lists this host. */
  readonly host: string
  readonly directory: string
  readonly bootstrap: BootstrapOptions & { readonly nodes: readonly ClusterNode[] }
}

export function nodesOn(network: Network, hosts: readonly string[]): ClusterNode[] {
  return hosts.map((id) => ({ id, address: `${network.ipOf(id)}:7000` }))
}

export function openHostNode({ host, directory, bootstrap, ...options }: HostNodeOptions): Promise<Node> {
  const listen = bootstrap.nodes.find(({ id }) => id === host)?.address
  const transport = tcp({ listen, secret })
  return listen === undefined
    ? openNode({ ...options, transport, role: 'client', seeds: bootstrap.nodes.map(({ address }) => address) })
    : openNode({ ...options, transport, id: host, location: join(directory, host), bootstrap })
}

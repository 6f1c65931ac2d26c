import type { Node } from '../../src/index.js'
import { TestCluster } from '../support/cluster.js'

/** Runs a function with the only node of a new cluster. Unlike those of `withCluster`, its `kv` has views. */
export async function withNode(run: (node: Node, address: string) => Promise<void>): Promise<void> {
  const cluster = await TestCluster.open(1)
  await run(cluster.nodes.get('n1')!, cluster.addresses[0]!).finally(() => cluster.close())
}

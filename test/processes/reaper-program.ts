/**
 * Simulates a harness that dies mid-test. It opens a cluster with a mounted disk, pauses a node, reports its resources
 * to the parent, and waits to be killed.
 */
import { ProcessCluster } from './support/process-cluster.js'

const cluster = await ProcessCluster.open({ size: 3, groups: 1, seed: 1, smallDisk: true })
cluster.nodes[0]!.pause()
process.send!({
  pids: cluster.nodes.map(({ pid }) => pid),
  directory: cluster.directory,
  mount: cluster.smallDisk?.location ?? null,
})

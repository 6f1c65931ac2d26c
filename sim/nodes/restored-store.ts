/** Restores a backup into a new cluster without faults, which has other shards and groups, so that it can be examined. */
import { pause } from '../../src/base/waiting.js'
import type { Node } from '../../src/node/node.js'
import { piecesOf } from './clients/backups.js'
import { lockPrefix } from './clients/lockers.js'
import type { SimulatedNetwork } from './network.js'
import { SideMachine } from './side-machine.js'

const limitUs = 120_000_000

export async function examineRestored(
  network: SimulatedNetwork,
  backup: readonly Uint8Array[],
  examine: (node: Node) => Promise<void>,
): Promise<void> {
  const { world } = network
  const machine = new SideMachine(network, 'restored', 'restored', 'side-restored')
  const bootstrap = { nodes: [{ id: machine.id, address: machine.address }], groups: 2, shards: 6 }
  machine.start({ bootstrap, locks: { prefix: lockPrefix, label: machine.id } })
  // A restore warns of an implausible clock.
  machine.process!.wallClockMs = () => Date.UTC(2030, 0) + world.nowUs / 1000
  await world.runUntil(() => machine.node !== null || machine.error !== null, limitUs)
  const { node, process, error } = machine
  if (node === null) throw new Error('The store for the restore does not open', { cause: error })
  const run = async () => {
    await pause(process!, 0)
    await node.ready()
    await node.cluster.restore(() => piecesOf(backup), { keepExpired: true })
    await examine(node)
  }
  await world.settle(run(), limitUs, 'the examination of a restored backup').finally(() => machine.kill())
}

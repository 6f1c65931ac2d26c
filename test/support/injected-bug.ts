/** Gives a node process one of the node simulator's injected bugs. The node must run in the calling thread. */
import { nodeMutations } from '../../sim/nodes/bugs/mutations.js'
import { Seams } from '../../sim/nodes/seams.js'
import { openNode } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'

/** Returns the entry points that have the bug. Those of the bundle use classes of their own. */
export function injectBug(name: string): { openNode: typeof openNode; tcp: typeof tcp } {
  const mutation = nodeMutations.find((each) => each.name === name)
  if (mutation === undefined) throw new Error(`There is no injected bug named ${name}`)
  mutation.inject(new Seams())
  return { openNode, tcp }
}

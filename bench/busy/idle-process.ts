/** A process that only hosts a node. It loads none of the load generators, whose keys would count as its memory. */

import { type BootstrapOptions, openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { childArgument, serve } from '../../scripts/child.js'
import { memoryStatus } from '../memory.js'

export interface IdleProcessArgument {
  readonly id: string
  readonly location: string
  readonly listen: string
  readonly bootstrap: BootstrapOptions
  readonly thread: boolean
}

const { listen, ...options } = childArgument<IdleProcessArgument>()
const node = await openNode({ ...options, transport: tcp({ listen }) })
serve({ put: () => node.kv.put(options.id, 'value', { timeoutMs: 60_000 }), memory: memoryStatus }, () => node.close())

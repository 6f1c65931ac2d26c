/** A process that dies in the middle of an index build. */
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const { kv } = await openNode({ role: 'client', seeds: [process.argv[2]!], transport: tcp() })
await kv
  .view<number>('<b>/')
  .withIndex('old', (value) => value)
  .withIndex('new', (_value, key) => key === '99' && process.kill(process.pid, 'SIGKILL'))
  .buildIndexes()

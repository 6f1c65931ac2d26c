/** Fills a local store or a cluster, and kills its own process. The arguments are a directory and the members' ports. */
import { join } from 'node:path'
import { openLocal, openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { fill } from './support.js'

const [directory, ...ports] = process.argv.slice(2) as [string, ...string[]]
const nodes = ports.map((port, at) => ({ id: `n${at + 1}`, address: `127.0.0.1:${port}` }))
const members = await Promise.all(
  nodes.map(({ id, address }) => {
    const options = { id, location: join(directory, id), bootstrap: { nodes, groups: 2 }, thread: false }
    return openNode({ ...options, transport: tcp({ listen: address }) })
  }),
)
await Promise.all(members.map((member) => member.ready()))
await fill((members[0] ?? (await openLocal({ location: directory }))).kv)
process.kill(process.pid, 'SIGKILL')

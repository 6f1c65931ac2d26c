/**
 * Measures the first calls of a new process, which run before Node.js has compiled their code. One caller puts values
 * and then gets them, on a new cluster and on warm servers.
 *
 * Invariant: each cell has a new client process. A new cluster has served nothing before its puts, and only those puts
 * before its gets.
 */
import { Workspace } from '../scripts/workspace.js'
import type { CellResult } from './load.js'
import type { Measurement } from './report.js'
import { forkLoad, type LoadSource, type System } from './systems.js'

/** `warm` is the client of the running servers, and `create` makes another system like theirs. */
export async function measureFirstCalls(
  warm: LoadSource,
  create: (workspace: Workspace) => Promise<System>,
): Promise<Measurement[]> {
  const workspace = new Workspace('quorate-bench')
  const measurements: Measurement[] = []
  const measure = async ({ system, argument }: LoadSource, servers: string) => {
    for (const operation of ['put', 'get']) {
      const client = await forkLoad(workspace, `${system}-new-client`, argument!)
      const result = await client.call<CellResult>('first-calls', operation)
      await client.stop()
      measurements.push({ system, op: `first ${operation}s, ${servers}`, callers: 1, logWrites: undefined, ...result })
    }
  }
  try {
    await measure(warm, 'warm servers')
    const system = await create(workspace)
    await measure((await system.start())[0]!, 'new cluster')
    await system.stop()
    return measurements
  } finally {
    await workspace.close()
  }
}

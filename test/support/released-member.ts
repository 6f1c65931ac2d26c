/**
 * A program that runs a member of a released build, which its parent has built. The arguments are the commit, and the
 * result of `ProxiedCluster.optionsOf` as JSON.
 */
import { loadRelease } from './released-build.js'

process.on('disconnect', () => process.exit(0))
const { openNode, tcp } = await loadRelease(process.argv[2]!)
const options = JSON.parse(process.argv[3]!)
await openNode({ ...options, transport: tcp(options.transport) })

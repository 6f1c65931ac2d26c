/**
 * The entry point of the engine's thread. It builds the transport and opens the member (../member.ts), which
 * engine-service.ts then serves to the application's thread.
 *
 * Invariant: the data directory is not touched before `loaded` is sent. Until then the application's thread may give up
 * on this thread, and open the member itself.
 */

import { setDefaultResultOrder } from 'node:dns'
import { setDefaultAutoSelectFamily } from 'node:net'
import { workerData } from 'node:worker_threads'
import { declareOwnThread } from '../../base/detached.js'
import { nextTick } from '../../base/runtime.js'
import { LogThread } from '../../engine/storage/log/log-thread.js'
import { loadAdapter } from '../../transport/module.js'
import { shareCounters } from '../../transport/tcp/shared-state.js'
import { type TcpTransport, tcp } from '../../transport/tcp.js'
import type { Transport } from '../../transport/transport.js'
import { cloneError } from './cloned-errors.js'
import { attachCredentials } from './credential-functions.js'
import { EngineService } from './engine-service.js'
import { Link } from './link.js'
import type { ApplicationLink, ThreadData } from './messages.js'

const { options, transport: recipe, port, answers, memory, network } = workerData as ThreadData
const link: ApplicationLink = new Link({ side: 'engine', port, answers, memory })

declareOwnThread()
setDefaultResultOrder(network.resultOrder)
setDefaultAutoSelectFamily(network.autoSelectFamily)
// The application listens for warnings in its own thread, which also prints them.
process.removeAllListeners('warning').on('warning', (warning) => link.offer('warning', cloneError(warning)))

async function buildTransport(): Promise<Transport> {
  if (recipe.kind === 'module') return loadAdapter(recipe.url, recipe.options)
  const transport = tcp({ ...recipe.options, onRefused: (...args) => link.offer('connectionRefused', ...args) })
  shareCounters(transport.counters, recipe.counters)
  return transport
}

const logThread = new LogThread()
const transport = await buildTransport()
await logThread.started()

link.serve({
  settle: () => {},
  ping: () => {},
  halt: () => nextTick(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)),
  secure: (security) => (transport as TcpTransport).secure(security),
  sendFrame: (to, frame) => transport.send(to, frame),
  closeTransport: () => transport.close(),
})
port.on('message', (batch) => link.receive(batch))
link.notify('loaded')
link.flush()

const memberOptions = attachCredentials(options, (use) => link.call('credentials', [use]))
await new EngineService(link)
  .open({ ...memberOptions, transport }, logThread)
  .catch((error: unknown) => link.notify('failedToOpen', cloneError(error)))

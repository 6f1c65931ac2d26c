/**
 * Injects I/O errors and failing callbacks into work that no caller awaits. The test reporter fails a test on any
 * unhandled rejection.
 */
import { mkdir } from 'node:fs/promises'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { inspect } from 'node:util'
import { expect } from 'chai'
import { Seams } from '../../sim/nodes/seams.js'
import { backgroundWarningCode, notify } from '../../src/base/background.js'
import { Incarnations } from '../../src/engine/incarnations.js'
import { ShardExport } from '../../src/engine/machine/shard-export.js'
import { fromItems, toFolder } from '../../src/mapreduce/index.js'
import { TaskOutputs } from '../../src/mapreduce/worker/task-outputs.js'
import { WorkerJob } from '../../src/mapreduce/worker/worker-job.js'
import { WorkerService } from '../../src/mapreduce/worker/worker-service.js'
import { statusHandler } from '../../src/status/index.js'
import { tcp } from '../../src/transport/tcp.js'
import type { ShardLab } from '../labs/support/shard-lab.js'
import { shardScenario as scenario } from '../labs/support/shard-scenario.js'
import { RunnerCluster } from '../mapreduce/support/cluster.js'
import { failureOf, until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { withSite } from '../support/site.js'
import { withWarnings } from '../support/warnings.js'

const ioError = () => Object.assign(new Error('EIO: i/o error'), { code: 'EIO' })
const warning = 'quorate: background work failed: EIO: i/o error'

/** Returns the id of the node for each time that it has logged a line. */
function reportersOf({ servers }: ShardLab, line: string): string[] {
  const statuses = servers.map(({ node }) => node.node!.status())
  return statuses.flatMap(({ id, troubles }) => troubles.filter(({ text }) => text === line).map(() => id))
}

describe('an I/O error in background work', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())

  for (const method of ['records', 'keys'] as const)
    scenario(`delays a shard move that reads ${method}, and is reported once by a node`, {}, (lab) =>
      withWarnings(backgroundWarningCode, async (warnings) => {
        const cluster = await lab.controller()
        await cluster.addGroup()
        await lab.balanced(2)
        const kv = await lab.createClient()
        const values = await lab.putAll(kv)
        let failures = 0
        lab.seams.replace(ShardExport, method, (read) => {
          return function (this: ShardExport, ...parameters: [number]) {
            if (failures++ < 3) throw ioError()
            return (read as ShardExport['keys']).apply(this, parameters)
          } as never
        })
        await cluster.moveShard(0, 2, { timeoutMs: 30_000 })
        await lab.eventually('the task is repeated', 30_000, () => failures > 3)
        await lab.checkAll(kv, values)
        // The group may get another leader between the failures.
        const reporters = reportersOf(lab, 'moving a shard failed and will be retried: EIO: i/o error')
        expect(reporters).to.deep.equal([...new Set(reporters)]).and.not.be.empty
        expect(warnings).to.deep.equal(reporters.map(() => warning))
      }),
    )

  scenario('delays the start of a new group', {}, (lab) =>
    withWarnings(backgroundWarningCode, async (warnings) => {
      let failures = 0
      lab.seams.replace(Incarnations, 'bootstrapGroup', (begin) => {
        return function (...parameters) {
          return failures++ === 0 ? Promise.reject(ioError()) : begin.apply(this, parameters)
        }
      })
      await (await lab.controller()).addGroup()
      await lab.balanced(2)
      expect(warnings).to.deep.equal([warning])
    }),
  )

  it('fails a job whose half-collected output cannot be removed', () =>
    withTempDirectory(async (directory) => {
      // A directory in the place of the file makes its removal fail.
      seams.replace(WorkerService, 'linkOutput', () => async (_jobId, _name, path) => {
        await mkdir(path)
        throw ioError()
      })
      const cluster = await RunnerCluster.start({ nodes: 1 })
      const job = { job: 'concatenate', input: fromItems(['a']), output: toFolder(join(directory, 'out')), reducers: 1 }
      const error = await failureOf(cluster.first.runner.run(job).result())
      await cluster.close()
      expect((error as Error).message).to.include('EISDIR')
    }))

  it("does not keep a worker from a new session's tasks if the old files cannot be removed", () =>
    withWarnings(backgroundWarningCode, async (warnings) => {
      seams.replace(TaskOutputs, 'clear', () => () => Promise.reject(ioError()))
      const coordinator = { nodeId: 'a', address: 'a:1' }
      const job = new WorkerJob({
        id: 'job',
        coordinator,
        session: 1,
        outputPrefix: undefined,
        isDetached: false,
        nowMs: 0,
        directory: 'unused',
        budget: undefined as never,
      })
      job.acceptMessage(coordinator, 2, 0)
      job.start({ kind: 'map', taskId: 0, attempt: 1 }, new Uint8Array(0), () => Promise.reject(new Error('it ran')))
      await until(() => warnings.length === 2)
      expect(warnings).to.deep.equal([warning, 'quorate: background work failed: it ran'])
    }))
})

describe('a callback of the application that fails', () => {
  const reject = () => Promise.reject(ioError())

  it('causes a warning, whatever it throws', () =>
    withWarnings(backgroundWarningCode, async (warnings) => {
      notify(() => {
        const fail = () => Object.create(null).toString()
        // `inspect` tolerates a message that throws, so it needs another reason to fail.
        throw Object.defineProperties(new Error(), { message: { get: fail }, [inspect.custom]: { value: fail } })
      })
      await until(() => warnings.length === 1)
      expect(warnings[0]).to.include('an unprintable value')
    }))

  it('does not stop a node: its logger, `onRefused` of its transport, and `onProgress` of a backup', () =>
    withWarnings(backgroundWarningCode, (warnings) =>
      withSite(async (site) => {
        await site.assignAddresses('a')
        const onRefused = () => {
          throw new Error('onRefused')
        }
        const node = await site.open('a', {
          bootstrap: true,
          logger: { info: reject, warn: reject, error: reject },
          transport: tcp({ listen: site.address('a'), onRefused }),
        })
        await node.kv.put('key', 'value')
        const discard = new Writable({ write: (_chunk, _encoding, done) => done() })
        expect(await node.cluster.backup(discard, { onProgress: reject })).to.include({ entries: 1 })
        const [host, port] = site.address('a').split(':')
        const socket = connect(Number(port), host!).on('error', () => {})
        socket.resume().write('This is not the hello of a node.'.repeat(10))
        await until(() => socket.destroyed && warnings.includes('quorate: background work failed: onRefused'))
        expect(warnings).to.include(warning)
      }),
    ))

  it('does not make the status handler reject by responding first', () =>
    withSite(async (site) => {
      const [node] = await site.bootstrap('a')
      const handler = statusHandler(node!, { authorize: () => true })
      let handled: unknown
      const server = createServer((request, response) => {
        handled = handler(request, response)
        response.writeHead(504, { connection: 'close' }).end()
      })
      await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
      try {
        const { status } = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}/json`)
        expect(status).to.equal(504)
        await handled
      } finally {
        server.close()
      }
    }))
})

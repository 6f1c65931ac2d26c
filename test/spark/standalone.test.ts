/** Runs a job on a standalone Spark master with two workers, and kills one when it holds the output of maps. */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { expect } from 'chai'
import { findSparkSubmit } from '../../src/spark/driver.js'
import { endOf } from '../support/child.js'
import { until } from '../support/conditions.js'
import { freePorts } from '../support/directories.js'
import { isRunning, jobModule, lines, sparkEnvironment, withProject } from './support.js'

const job = jobModule(
  `input: 'csv',
  map({ value }, { emit, counter }) {
    counter('rows').add(1)
    emit(value.city, value.note)
  },
  async reduce(_city, notes, { params }) {
    writeFileSync(params + '/' + process.pid, '')
    while (!existsSync(params + '/open')) await new Promise((resolve) => setTimeout(resolve, 10))
    return [...notes].join()
  }`,
  "import { existsSync, writeFileSync } from 'node:fs'",
)
const rows = `city,note\n${lines(20_000, (index) => `city ${index % 50},"line\n${index}"`)}`

describe('a job on a standalone Spark cluster', () => {
  it('has the result of quorate run although a worker is killed', () =>
    withProject({ 'own.mjs': job, 'in.csv': rows, 'gate/.keep': '', 'free/open': '' }, async (project) => {
      const program = join(dirname(await findSparkSubmit()), 'spark-class')
      const [port] = await freePorts(1)
      const master = `spark://127.0.0.1:${port}`
      const daemons: ChildProcess[] = []
      const start = async (ready: string, name: string, ...words: string[]) => {
        const options = { env: { ...sparkEnvironment, SPARK_LOCAL_DIRS: project.temporary }, detached: true }
        const daemon = spawn(
          program,
          [`org.apache.spark.deploy.${name}`, '--host', '127.0.0.1', '--webui-port', '0', ...words],
          options,
        )
        daemons.push(daemon)
        let log = ''
        daemon.stderr.on('data', (data) => (log += data))
        await until(
          () => log.includes(ready),
          () => log,
        )
      }
      const worker = (name: string) =>
        start(
          'Successfully registered',
          'worker.Worker',
          '--cores',
          '1',
          '--work-dir',
          join(project.temporary, name),
          master,
        )
      const wordsFor = (gate: string) => [
        ...['own.mjs', 'in.csv', '--split-bytes', '20000', '--reducers', '4'],
        ...['--params', JSON.stringify(project.path(gate))],
      ]
      try {
        await start('I have been elected leader', 'master.Master', '--port', `${port}`)
        await Promise.all([worker('a'), worker('b')])
        const properties = [
          ...['spark.default.parallelism=6', 'spark.cores.max=2', 'spark.scheduler.minRegisteredResourcesRatio=1'],
          // On one machine, Spark would otherwise still read the files of the dead executor.
          ...['spark.shuffle.readHostLocalDisk=false', 'spark.shuffle.io.maxRetries=0'],
        ]
        const flags = [...project.flags(master), ...properties.flatMap((property) => ['--conf', property])]
        const ending = endOf(
          project.start([...wordsFor('gate'), ...flags, '--out', 'out', '--json', '--spark-log', 'log']),
        )
        const reducers = () => readdirSync(project.path('gate')).map(Number).filter(Boolean)
        await until(() => reducers().length === 2, 'a reduce on each worker')
        const [, victim] = daemons
        // The group has the worker, its executor and the first process of the task, but not the process that runs the job.
        process.kill(-victim!.pid!, 'SIGKILL')
        await until(() => reducers().filter(isRunning).length === 1, 'the end of the orphaned task')
        await writeFile(project.path('gate/open'), '')
        const { code, out, error } = await ending
        expect(code, error).to.equal(0)
        const { same, stats } = await project.resultIn('out', out)
        expect(same).to.deep.equal((await project.result('local', wordsFor('free'))).same)
        expect(same.counters).to.deep.equal({ rows: 20_000 })
        expect(stats.retried).to.be.above(0)
        expect(readFileSync(project.path('log'), 'utf8')).to.include('Resubmitting ShuffleMapStage')
      } finally {
        const running = daemons.filter(({ exitCode, signalCode }) => (exitCode ?? signalCode) === null)
        for (const { pid } of running) process.kill(-pid!, 'SIGKILL')
        await Promise.all(running.map((daemon) => once(daemon, 'exit')))
      }
    }))

  it('reports an unresponsive master, which takes Spark a minute', () =>
    withProject({ 'in.txt': 'a' }, async (project) => {
      const [port] = await freePorts(1)
      const { error } = await project.run(['sort', 'in.txt', ...project.flags(`spark://127.0.0.1:${port}`)])
      expect(error).to.match(/^quorate run: .*All masters are unresponsive.*SPARK_FAILED/)
    }))
})

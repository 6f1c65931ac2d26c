/**
 * Driver starts the Spark application (java/Driver.java) with `spark-submit`, and runs stages on it.
 *
 * Invariants:
 * 1. Everything that Spark prints goes to the log file.
 * 2. Spark runs in its own process group. Ctrl-C therefore reaches only the command, which stops Spark in order.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { constants } from 'node:fs'
import { access, type FileHandle, readFile } from 'node:fs/promises'
import type { Socket } from 'node:net'
import { delimiter, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { ClosedError, InvalidArgumentError, QuorateError } from '../base/errors.js'
import { packageFileUrl } from '../base/package-files.js'
import { systemRuntime } from '../base/runtime.js'
import { bytesToValue, valueToBytes } from '../base/values/value-codec.js'
import { Channel, type JavaError } from './channel.js'
import { decodeFailure, type Phase, type Settings } from './messages.js'

export interface DriverOptions {
  /** The path of `spark-submit`. */
  readonly program: string
  /** The options for it. */
  readonly submitOptions: readonly string[]
  /** The directory for the compiled application. */
  readonly directory: string
  readonly log: FileHandle
  readonly logPath: string
  onTaskEnd(phase: Phase, partition: number, isSuccess: boolean): void
}

const stopTimeoutMs = 10_000
const source = (name: string): string => fileURLToPath(packageFileUrl(`src/spark/java/${name}.java`))

/** @throws QuorateError `NOT_INSTALLED` */
export async function findSparkSubmit(): Promise<string> {
  const { SPARK_HOME: home, PATH: path = '' } = process.env
  if (process.platform === 'win32')
    throw new InvalidArgumentError('Jobs cannot be submitted to Spark from Windows: use WSL')
  for (const directory of home ? [join(home, 'bin')] : path.split(delimiter)) {
    const program = join(directory, 'spark-submit')
    if ((await access(program, constants.X_OK).catch(() => false)) !== false) return program
  }
  const advice = home
    ? `SPARK_HOME is ${home}, which has no bin/spark-submit: set it to the directory of Apache Spark`
    : 'spark-submit was not found: install Java and Apache Spark, for example with ' +
      '`pip install pyspark`, and put spark-submit on the PATH or set SPARK_HOME'
  throw new QuorateError('NOT_INSTALLED', advice, false)
}

export class Driver {
  readonly channel: Channel
  readonly #child: ChildProcess
  readonly #ended: Promise<void>
  readonly #logPath: string

  constructor({ program, submitOptions, directory, log, logPath, onTaskEnd }: DriverOptions) {
    this.#logPath = logPath
    const launcher = ['--class', 'org.codehaus.janino.SimpleCompiler', 'spark-internal', source('Launcher'), 'Launcher']
    const sources = ['Channel', 'HadoopFiles', 'NodeTask', 'Driver'].map(source)
    const application = [...launcher, join(directory, 'quorate.jar'), ...sources]
    // Node.js does not read from the standard input of a child, so the shell puts a socket in its place.
    const words = ['-c', 'exec "$@" 0<&3 3<&-', 'sh', program, ...submitOptions, ...application]
    this.#child = spawn('/bin/sh', words, { stdio: ['ignore', log.fd, log.fd, 'pipe'], detached: true })
    const socket = this.#child.stdio[3] as Socket
    this.channel = new Channel(socket, socket, ([phase, partition, isSuccess]) =>
      onTaskEnd(`${phase}` as Phase, Number(`${partition}`), `${isSuccess}` === 'true'),
    )
    this.#ended = new Promise<string>((resolve) => {
      this.#child.on('error', ({ message }) => resolve(`cannot be started: ${message}`))
      this.#child.on('close', (code, signal) => resolve(`ended with ${signal ?? `exit code ${code}`}`))
    }).then(async (how) => {
      const reason = reasonIn(await this.#readLog())
      this.channel.close(new QuorateError('SPARK_FAILED', `spark-submit ${how}${reason && `: ${reason}`}`, false))
    })
  }

  /** Connects to the cluster, and ships the bundle. */
  async start(bundle: string): Promise<void> {
    // Executors prefer the program that runs this command, unless it is another runtime.
    const isNode = !['bun', 'deno'].some((runtime) => runtime in process.versions)
    await this.channel.request('start', [bundle, isNode ? process.execPath : 'node'])
  }

  /** The number of cores that Spark has at the moment, or `spark.default.parallelism`. */
  async parallelism(): Promise<number> {
    return Number(`${(await this.channel.request('parallelism'))[0]}`)
  }

  /**
   * Runs one task for each input, and returns what they have reported. `reduce` has no inputs: it reads the output of
   * `map`. The reports are in the order of the tasks, except those of `map`.
   */
  async runStage<Report>(phase: Phase, settings: Settings, inputs: readonly unknown[]): Promise<Report[]> {
    const fields = [phase, valueToBytes({ ...settings, phase }), settings.reducers, ...inputs.map(valueToBytes)]
    return (await this.channel.request('stage', fields)).map((report) => bytesToValue(report) as Report)
  }

  /** Turns an exception of the driver into the error of the task that caused it, or else into `SPARK_FAILED`. */
  async explain(cause: JavaError): Promise<QuorateError> {
    const own = decodeFailure(cause.message)
    if (own !== undefined) return own
    // What java/NodeTask.java has to say comes after Spark's own account of the failed task.
    let message = /^(?:.*java\.lang\.RuntimeException: )?(.*)/.exec(cause.message)![1]!
    // When Spark gives up, as on a master that does not answer, only its log has the reason.
    if (/SparkContext|MetricsSystem/.test(message))
      message = / ERROR \w+: (.*)/.exec(await this.#readLog())?.[1] ?? message
    return new QuorateError('SPARK_FAILED', message, false, { cause })
  }

  #readLog(): Promise<string> {
    return readFile(this.#logPath, 'utf8').catch(() => '')
  }

  /** Stops the application with all of its tasks, and waits until it has ended. Idempotent. */
  async close(): Promise<void> {
    this.channel.close(new ClosedError('Spark was stopped'))
    await this.#ended.finally(systemRuntime.schedule(stopTimeoutMs, () => this.#kill()))
  }

  #kill(): void {
    this.#child.stdio[3]?.destroy()
    try {
      process.kill(-this.#child.pid!, 'SIGKILL')
    } catch {
      // Every process of the group has ended already.
    }
  }
}

/** Picks the line of a log that most likely explains why Spark has ended. */
function reasonIn(log: string): string {
  const lines = log
    .split('\n')
    .filter((line) => /^\S/.test(line) && !/^(?:WARNING|Using |Picked up )| (?:INFO|WARN) /.test(line))
  return (lines.find((line) => /error|exception/i.test(line)) ?? lines.at(-1) ?? '').slice(0, 500)
}

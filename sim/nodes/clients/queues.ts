/**
 * The producers and workers of one queue. Producers add, replace, move, cancel and retry jobs, also in transactions,
 * and wait for their results. Workers are closed and started again, and some of their handlers keep making fenced
 * writes after their signal has aborted. The ledgers in `checks/` compare all of this with the log.
 *
 * - Q2: Two attempts of a job never both run with a signal that has not aborted, despite pauses and partitions.
 *   Only a job without a group can start again before its handler has learnt that a client has interrupted it.
 * - Q8: Long after the last fault, the queue is empty, every call has ended, and every worker closes.
 * - Q9: Calls fail, and workers report errors, only for the documented reasons.
 */
import {
  ClosedError,
  ConditionFailedError,
  InvalidArgumentError,
  LeaseLostError,
  OutcomeUnknownError,
  OverloadedError,
  QuorateError,
  UnavailableError,
} from '../../../src/base/errors.js'
import type { Runtime } from '../../../src/base/runtime.js'
import { pause } from '../../../src/base/waiting.js'
import type { Transaction } from '../../../src/kv/transaction.js'
import { RetryLater, UnrecoverableError } from '../../../src/queue/errors.js'
import { storedIdOf } from '../../../src/queue/ids.js'
import { Queue } from '../../../src/queue/queue.js'
import type { ChangeJobOptions, Job, JobScope } from '../../../src/queue/types.js'
import type { QueueWorker } from '../../../src/queue/worker.js'
import type { Store } from '../../../src/view/store.js'
import { CompletionLedger } from '../checks/completion-ledger.js'
import { GroupLedger } from '../checks/group-ledger.js'
import { HandlerLimits, type HandlerSpan } from '../checks/handler-limits.js'
import {
  attemptName,
  type HandlerRun,
  JobLedger,
  jobEffectPrefix,
  jobName,
  jobOutputPrefix,
  jobReceiptPrefix,
} from '../checks/job-ledger.js'
import { parseJobKey, queueName, schedulePrefix } from '../checks/queue-keys.js'
import { QueueLog } from '../checks/queue-log.js'
import { ScheduleLedger } from '../checks/schedule-ledger.js'
import { leaseDrift } from '../plan.js'
import type { PlannedFault } from '../planned-events.js'
import {
  followUpOf,
  keepMs,
  type PlannedJob,
  type PlannedQueue,
  type PlannedWorker,
  plannedJobOf,
} from '../queue-plan.js'
import type { Seams } from '../seams.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { SimulatedProcess } from '../world.js'
import type { LockersEnvironment } from './lockers.js'
import { runControl, undoControls } from './queue-controls.js'

export interface QueuesEnvironment extends LockersEnvironment {
  inflict(fault: PlannedFault, victim: SimulatedNode): void
  trace(node: string, event: string, detail?: string): void
}

/** The application in one incarnation of a node. */
interface Application {
  readonly home: SimulatedNode
  readonly process: SimulatedProcess
  readonly kv: Store
  readonly queue: Queue<number, string>
  /** The signals of the running handlers, by the name of the attempt. */
  readonly running: Map<string, AbortSignal>
  /** For each worker that has not finished closing, the function that closes it. */
  readonly workers: Set<() => void>
  /** The number of producers and operators whose calls have not ended. */
  producers: number
}

/** The interval at which a planned worker checks whether it must be started again. */
const pollIntervalUs = 100_000
const firstWallClockMs = 1_700_000_000_000

const nameOfAttempt = (job: Job<number>, { guard }: JobScope) => attemptName(jobName(job), job.attempt, guard.revision)

export class NodeQueues {
  readonly ledger: JobLedger
  readonly #environment: QueuesEnvironment
  readonly #plan: PlannedQueue
  readonly #log: QueueLog
  readonly #groups: GroupLedger
  readonly #limits: HandlerLimits
  readonly #completions: CompletionLedger
  readonly #applications = new Map<SimulatedProcess, Application>()
  /** For each job, the revision of the latest claim whose handler was called. */
  readonly #latestClaims = new Map<string, number>()
  #isStopped = false
  #isClosed = false

  constructor(environment: QueuesEnvironment, plan: PlannedQueue, seams: Seams) {
    this.#environment = environment
    this.#plan = plan
    const { world, checker, home } = environment
    this.ledger = new JobLedger(checker, plan.options, environment.plan.jobs ?? [])
    this.#log = new QueueLog(environment, seams)
    this.#groups = new GroupLedger(environment, environment.plan, this.#log, this.ledger)
    this.#limits = new HandlerLimits(environment, this.#log, this.#groups, environment.plan.clockDrift)
    this.#completions = new CompletionLedger(environment, this.ledger.jobs, this.#log)
    new ScheduleLedger(environment, this.#log)
    for (const worker of plan.workers) this.#keepWorking(home(worker.client), worker)
    for (const [number, job] of (environment.plan.jobs ?? []).entries())
      this.#callAt(job, (application) => this.#produce(application, job, number))
    for (const control of environment.plan.queueControls ?? [])
      this.#callAt(control, ({ queue, process }) => {
        environment.trace(process.name, 'queue-control', JSON.stringify(control))
        return runControl(queue, control, this.#groups, world.nowUs)
      })
  }

  #callAt({ atUs, client }: { atUs: number; client: number }, call: (application: Application) => Promise<void>): void {
    const { world, home } = this.#environment
    world.schedule(atUs, () =>
      this.#runOn(home(client), async (application) => {
        if (this.#isStopped) return
        application.producers++
        await call(application).finally(() => application.producers--)
      }),
    )
  }

  /** Checks the queue at the end of a run, after all TTLs have expired. */
  check(): void {
    this.ledger.check()
    this.#groups.check()
    this.#limits.check()
  }

  /** Stops adding jobs, and makes the handlers end without pausing. */
  stop(): void {
    this.#isStopped = true
  }

  /** Ends the pauses, and starts one more worker, because the nodes of the planned ones may have been removed. */
  drainOn(home: SimulatedNode): void {
    const { world } = this.#environment
    const stoppedMs = firstWallClockMs + world.nowUs / 1000 + this.#jumpMs
    let busy: SimulatedProcess | null = null
    // A call with an unknown outcome may take effect at any time, so the passes go on.
    const undo = () => {
      if (this.#isClosed) return
      if (!busy?.alive)
        this.#runOn(home, async ({ queue, process }) => {
          busy = process
          await undoControls(queue, this.#log, stoppedMs).finally(() => (busy = null))
        })
      world.schedule(pollIntervalUs, undo)
    }
    if (this.#environment.plan.queueControls !== undefined) undo()
    this.#keepWorking(home, { concurrency: 8, closeAfterMs: null, closeTimeoutMs: null })
  }

  /** The keys of the jobs that are waiting, delayed or running, and of the schedules. */
  get remaining(): string[] {
    return this.ledger.keys().filter((key) => parseJobKey(key) !== undefined || key.startsWith(schedulePrefix))
  }

  /** Closes all workers permanently. */
  close(): void {
    this.#isClosed = true
    for (const { process, workers } of this.#live) for (const close of workers) process.complete(0, close)
  }

  /** The number of producers in live processes whose calls have not ended. */
  get calls(): number {
    return this.#live.reduce((sum, { producers }) => sum + producers, 0)
  }

  /** The number of workers in live processes that have not finished closing. */
  get workers(): number {
    return this.#live.reduce((sum, { workers }) => sum + workers.size, 0)
  }

  get #live(): Application[] {
    return [...this.#applications.values()].filter(({ process }) => process.alive)
  }

  /** Runs a task in the current incarnation of a node, if the node is open. */
  #runOn(home: SimulatedNode, task: (application: Application) => Promise<void>): void {
    const { process, node } = home
    if (process === null || node === null) return
    process.complete(0, () => {
      const application = this.#applications.get(process) ?? {
        home,
        process,
        kv: node.kv,
        running: new Map(),
        workers: new Set<() => void>(),
        producers: 0,
        queue: new Queue<number, string>(node.kv, queueName, { ...this.#plan.options, runtime: this.#runtimeOf(home) }),
      }
      this.#applications.set(process, application)
      // Failed attempts are part of the plan, and would otherwise become warnings of the real process.
      node.kv.context.work.report = () => {}
      task(application).catch(this.#onError)
    })
  }

  /**
   * Returns the runtime of a node's process, with a wall clock that is roughly right. The processes' own wall clocks are
   * minutes or years apart, so most jobs would never become due for most workers.
   */
  #runtimeOf(home: SimulatedNode): Runtime {
    const { world } = this.#environment
    const process = home.process!
    const skewMs = world.stream(`queue clock ${home.name} ${home.incarnation}`).between(-1, 1) * this.#plan.clockSkewMs
    const offsetMs = firstWallClockMs + world.nowUs / 1000 + skewMs - process.nowMs()
    return {
      nowMs: () => process.nowMs(),
      wallClockMs: () => process.nowMs() + offsetMs + this.#jumpMs,
      random: () => process.random(),
      randomBytes: (length) => process.randomBytes(length),
      defer: (task) => process.defer(task),
      schedule: (delayMs, task) => process.schedule(delayMs, task),
    }
  }

  get #jumpMs(): number {
    const { atUs = 0, byMs = 0 } = this.#plan.clockJump ?? {}
    return this.#environment.world.nowUs >= atUs ? byMs : 0
  }

  readonly #onError = (error: unknown): void => {
    const expected = [OutcomeUnknownError, UnavailableError, OverloadedError, ClosedError]
    if (expected.some((kind) => error instanceof kind)) return
    this.#environment.violation('Q9', `A queue operation failed with an unexpected error: ${describeError(error)}`)
  }

  async #produce({ kv, queue, process }: Application, job: PlannedJob, number: number): Promise<void> {
    const { checker, trace } = this.#environment
    const { cancelAfterMs, move, retry, inTransaction } = job
    const { timeoutMs, replace, ...options } = job.options
    const change = <Result>(call: (scope: ChangeJobOptions) => Promise<Result>) =>
      inTransaction ? kv.transaction((transaction) => call({ transaction }), { timeoutMs }) : call({ timeoutMs })
    const add = async (scope: ChangeJobOptions) => {
      const { id, group } = options
      const added =
        id === undefined || replace
          ? { id: await queue.add(number, { ...options, ...scope, replace }), isNew: true }
          : {
              id: group === undefined ? id : `${group}{}${id}`,
              isNew: await queue.tryAdd(number, { ...options, ...scope, id }),
            }
      if (added.isNew) scope.transaction?.put(jobReceiptPrefix + number, added.id)
      return added
    }
    if (options.group !== undefined && !inTransaction) this.#groups.onAddCalled(process, options.group, number)
    const { id, isNew } = await change(add).catch((error: unknown) => {
      if (!(error instanceof OutcomeUnknownError)) this.ledger.adds.set(number, 'rejected')
      checker.reach(error instanceof OutcomeUnknownError ? 'job-in-doubt' : 'job-rejected')
      throw error
    })
    trace(process.name, 'job-added', `${number} as ${id}`)
    this.ledger.adds.set(number, isNew ? 'added' : { duplicateOf: storedIdOf(id) })
    const calls = this.ledger.callsOf(storedIdOf(id))
    const cancel = async (delayMs: number) => {
      await pause(process, delayMs)
      calls.cancelsRequested++
      if (await change((scope) => queue.cancel(id, scope))) calls.cancelsAcknowledged++
    }
    const reschedule = async ({ afterMs, delayMs }: NonNullable<typeof move>) => {
      await pause(process, afterMs)
      calls.movesRequested++
      await change((scope) => queue.reschedule(id, { ...scope, delayMs })).catch((error: unknown) => {
        if (!(error instanceof InvalidArgumentError && error.message.includes('waits for earlier jobs'))) throw error
      })
    }
    const runAgain = async ({ afterMs, interrupt }: NonNullable<typeof retry>) => {
      await pause(process, afterMs)
      calls.retriesRequested++
      if (await queue.retry(id, { interrupt, timeoutMs })) calls.retriesAcknowledged++
    }
    const awaitResult = async () => {
      try {
        // The wait ends before a result can expire, which would look like a cancellation.
        calls.results.push(await queue.result(id, { timeoutMs: keepMs / 2 }))
        checker.reach('job-result')
      } catch (error) {
        if (!(error instanceof QuorateError && error.code.startsWith('QUEUE_JOB_'))) throw error
        // A duplicate's original may have ended long ago. Any other job is missing only if it was cancelled.
        if (error.code !== 'QUEUE_JOB_NOT_FOUND' && error.code !== 'QUEUE_JOB_CANCELLED') calls.results.push(error.code)
        else if (options.id === undefined || error.code === 'QUEUE_JOB_CANCELLED')
          calls.results.push('QUEUE_JOB_CANCELLED')
      }
    }
    await Promise.all([
      cancelAfterMs !== null && cancel(cancelAfterMs).catch(this.#onError),
      move !== undefined && reschedule(move).catch(this.#onError),
      retry !== undefined && runAgain(retry).catch(this.#onError),
      options.keepResultMs !== undefined && awaitResult().catch(this.#onError),
    ])
  }

  /** Starts a worker whenever the node is up and its current incarnation does not have this one. */
  #keepWorking(home: SimulatedNode, planned: Omit<PlannedWorker, 'client'>): void {
    let current: SimulatedProcess | null = null
    const poll = () => {
      if (this.#isClosed) return
      if (home.state === 'up' && home.process !== current) {
        current = home.process
        this.#runOn(home, async (application) => {
          await this.#work(application, planned)
          if (current === application.process) current = null
        })
      }
      this.#environment.world.schedule(pollIntervalUs, poll)
    }
    poll()
  }

  async #work(application: Application, planned: Omit<PlannedWorker, 'client'>): Promise<void> {
    if (this.#isClosed) return
    const { checker, violation } = this.#environment
    const { queue, process, workers } = application
    const { concurrency, closeAfterMs, closeTimeoutMs } = planned
    const onError = (error: unknown) =>
      error instanceof LeaseLostError
        ? checker.reach('job-claim-lost')
        : violation('Q9', `A worker reported an unexpected error: ${describeError(error)}`)
    const worker: QueueWorker = queue.work((job, scope) => this.#handle(application, worker, job, scope), {
      concurrency,
      onError,
    })
    let close = () => {}
    await new Promise<void>((resolve) => {
      close = resolve
      workers.add(close)
      if (closeAfterMs !== null) process.schedule(closeAfterMs, () => this.#isStopped || close())
    })
    await worker.close(closeTimeoutMs === null ? {} : { timeoutMs: closeTimeoutMs })
    workers.delete(close)
  }

  async #handle(application: Application, worker: QueueWorker, job: Job<number>, scope: JobScope): Promise<string> {
    const { world, plan, trace, inflict, violation } = this.#environment
    const { process, home, running } = application
    const planned = plannedJobOf(this.ledger.jobs, job.data)
    const name = nameOfAttempt(job, scope)
    const run: HandlerRun = { process }
    // A process that was killed in the middle of its code still runs its microtasks.
    if (!process.alive) return name
    trace(process.name, 'job-started', name)
    if (this.ledger.runs.has(name)) violation('Q4', `Attempt ${name} runs twice`)
    this.ledger.runs.set(name, run)
    run.beside = [...running].filter(([, signal]) => !signal.aborted).map(([other]) => other)
    running.set(name, scope.signal)
    const span = { attempt: name, group: job.group, worker, startUs: world.nowUs, endUs: world.nowUs }
    this.#limits.spans.push(span)
    // Claims assume bounded clock drift.
    if (plan.clockDrift <= leaseDrift) this.#pollSignal(process, job, scope, run, span)
    const { jobTimeoutMs } = planned.options
    // This timer fires just before that of the worker.
    if (jobTimeoutMs !== undefined) process.schedule(jobTimeoutMs - 1, () => (run.hasTimedOut = !run.ending))

    const isStopped = await this.#perform(application, planned, job, scope)
    const ending = planned.endings[job.attempt - 1] ?? planned.endings.at(-1)!
    if (ending === 'poison' && !isStopped && process.alive)
      inflict({ kind: 'kill', atUs: 0, node: 0, group: 0, amount: 0, durationUs: pollIntervalUs }, home)
    let outcome: HandlerRun['ending'] = isStopped ? 'stopped' : ending === 'poison' ? 'return' : ending
    if (outcome === 'return' && planned.completes) {
      run.isCompleting = true
      if (!(await this.#complete(application, planned, job, scope))) outcome = 'throw'
    }
    running.delete(name)
    run.ending = outcome
    trace(process.name, 'job-ended', `${name} ${run.ending}`)
    if (run.ending === 'return') return name
    if (run.ending === 'defer') throw new RetryLater({ delayMs: planned.durationMs })
    // The queue stores the stack of a thrown object, and a real stack contains the path of the checkout.
    throw run.ending === 'unrecoverable' ? Object.assign(new UnrecoverableError(name), { stack: name }) : name
  }

  /** Runs the transaction of a handler, and resolves to whether the call has succeeded. */
  async #complete({ queue }: Application, { followUp }: PlannedJob, job: Job<number>, scope: JobScope) {
    const attempt = nameOfAttempt(job, scope)
    const write = async (transaction: Transaction) => {
      transaction.put(jobEffectPrefix + jobName(job), attempt)
      if (followUp !== undefined) await queue.add(followUpOf(job.data), { ...followUp, transaction })
      return attempt
    }
    try {
      await scope.complete(write)
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) this.#onError(error)
      if (!(error instanceof OutcomeUnknownError)) this.#completions.onEnded(jobName(job), attempt, false)
      return false
    }
    this.#completions.onEnded(jobName(job), attempt, true)
    return true
  }

  /** Does the work of a handler. Resolves to true if it stopped because its signal had aborted. */
  async #perform({ kv, process }: Application, planned: PlannedJob, job: Job<number>, scope: JobScope) {
    const { checker } = this.#environment
    const { durationMs, writes, heedsSignal } = planned
    const options = { fence: scope.guard, timeoutMs: this.#plan.options.leaseMs }
    const endMs = process.nowMs() + durationMs
    for (;;) {
      if (heedsSignal && scope.signal.aborted) return true
      if (writes)
        await kv.put(jobOutputPrefix + storedIdOf(job.id), nameOfAttempt(job, scope), options).then(
          () => checker.reach('job-write'),
          (error) =>
            error instanceof ConditionFailedError ? checker.reach('job-write-refused') : this.#onError(error),
        )
      if (this.#isStopped || process.nowMs() >= endMs) return false
      await pause(process, durationMs / 4)
    }
  }

  /** Checks Q2 and extends the span from within the handler's process, because reading a signal can abort it. */
  #pollSignal(process: SimulatedProcess, job: Job<number>, scope: JobScope, run: HandlerRun, span: HandlerSpan): void {
    const { world, violation } = this.#environment
    const { revision } = scope.guard
    let polledUs = world.nowUs
    const poll = () => {
      if (run.ending !== undefined || run.isCompleting || scope.signal.aborted) return
      // After a pause, this timer may run just before the one that notices the loss of the permits.
      span.endUs = polledUs
      polledUs = world.nowUs
      const name = `${job.id} ${jobName(job)}`
      const latest = Math.max(revision, this.#latestClaims.get(name) ?? 0)
      this.#latestClaims.set(name, latest)
      if (latest > revision && !(job.group === undefined && this.#log.stopped.has(span.attempt)))
        violation('Q2', `The attempt of revision ${latest} has started, but ${span.attempt} is not aborted`)
      process.schedule(this.#plan.options.leaseMs / 20, poll)
    }
    poll()
  }
}

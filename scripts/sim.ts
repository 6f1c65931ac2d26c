/**
 * The command line of both simulators. `npm run sim -- --help` lists the options.
 *
 * With `--json`, the result is the last output on stdout. The exit code is 1 if an invariant was violated or an
 * injected bug was not caught, and 2 for a usage error.
 */

import { readFile, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { readBugSeeds, recordBugSeed } from '../sim/bug-seeds.js'
import type { Mutation } from '../sim/core/bugs/mutation.js'
import { mutations } from '../sim/core/bugs/mutations.js'
import { type CampaignSummary, optionsFor, runCampaign, runMutation } from '../sim/core/campaign.js'
import { runSimulation } from '../sim/core/simulation.js'
import { catches, describeOutcome, type InjectedBug, type MutationOutcome } from '../sim/injected-bug.js'
import type { NodeMutation } from '../sim/nodes/bugs/mutation.js'
import { nodeMutations } from '../sim/nodes/bugs/mutations.js'
import { type NodeCampaignSummary, planOfSeed, runNodeCampaign, runNodeMutation } from '../sim/nodes/campaign.js'
import { generateNodePlan, type NodePlan } from '../sim/nodes/plan.js'
import { shrinkPlan } from '../sim/nodes/shrink.js'
import { runNodeSimulation } from '../sim/nodes/simulation.js'
import type { Violation } from '../sim/violation.js'

const usage = `Usage: npm run sim -- [options]
  --node           Simulate complete nodes instead of only the consensus core
  --all            Run both simulators and all injected bugs
  --seeds-core N   With --all: run N seeds of the core simulator (default 2000)
  --seeds-node N   With --all: run N seeds of the node simulator (default 200)
  --seeds N        Run N seeds (default 200)
  --from S         Start at seed S (default 1)
  --seed S         Replay one seed and print every event
  --shrink         With --node --seed S: shrink the plan while it violates the same invariant, and save it
  --plan FILE      With --node: replay a saved plan
  --mutations      Inject each bug in turn and count the seeds until it violates the invariant that it declares
  --mutation NAME  Inject one bug, in the simulator that has it; with --mutations, test only that bug
  --record         With --mutations: search from each bug's recorded seed (or --from) and record the seed that catches it
  --budget N       Try at most N seeds for each injected bug (default 500)
  --json           Print the result as JSON, as the last output`

function parseInteger(text: string | undefined, name: string, fallback: number): number {
  if (text === undefined) return fallback
  const value = Number(text)
  if (!Number.isSafeInteger(value) || value < 0)
    throw new RangeError(`--${name} must be a non-negative integer, got "${text}"`)
  return value
}

const print = (text: string): void => {
  process.stdout.write(`${text}\n`)
}

interface Summary {
  readonly seeds: number
  readonly steps: number
  readonly simulatedSeconds: number
  readonly realSeconds: number
  readonly elections: number
  readonly committed: number
  readonly operations: Readonly<Record<string, number>>
  readonly faults: Readonly<Record<string, number>>
  readonly reached: Readonly<Record<string, number>>
  readonly violations: readonly unknown[]
}

function printSummary(summary: Summary, traffic: string): void {
  const ratio = summary.simulatedSeconds / summary.realSeconds
  print(
    `${summary.seeds} seeds, ${summary.steps} steps, ${(summary.simulatedSeconds / 3600).toFixed(2)} simulated hours in ${summary.realSeconds.toFixed(1)} s (${ratio.toFixed(0)} times real time)`,
  )
  print(`${traffic}, ${summary.elections} elections, ${summary.committed} entries committed`)
  print(`Operations: ${JSON.stringify(summary.operations)}`)
  print(`Faults: ${JSON.stringify(summary.faults)}`)
  print(`States reached: ${JSON.stringify(summary.reached)}`)
  print(`${summary.violations.length} violations`)
}

function printViolation(violation: Violation, bug: InjectedBug | undefined): void {
  const remark = bug === undefined || catches(violation, bug) ? '' : ` instead of ${bug.violates.join(' or ')}`
  print(`Seed ${violation.seed}: ${violation.invariant}${remark}: ${violation.message}`)
}

/** Buffers lines and writes them in blocks, because one write per line would take longer than the simulation. */
function bufferedPrinter(): { line: (line: string) => void; flush: () => void } {
  let block: string[] = []
  const flush = (): void => {
    if (block.length > 0) print(block.join('\n'))
    block = []
  }
  const line = (text: string): void => {
    block.push(text)
    if (block.length >= 1000) flush()
  }
  return { line, flush }
}

/** Finds an injected bug in either simulator, or with `--node` in the node simulator. */
function findMutation(name: string | undefined, isNode: boolean): { core?: Mutation; node?: NodeMutation } {
  if (name === undefined) return {}
  const coreMutations = isNode ? [] : mutations
  const core = coreMutations.find((each) => each.name === name)
  if (core !== undefined) return { core }
  const node = nodeMutations.find((each) => each.name === name)
  if (node !== undefined) return { node }
  const names = [...coreMutations, ...nodeMutations].map((each) => each.name)
  throw new RangeError(`There is no injected bug named "${name}". Choose one of: ${names.join(', ')}`)
}

async function replayNodes(plan: NodePlan, mutation: NodeMutation | undefined, json: boolean): Promise<number> {
  const { faults, operations, ...config } = plan
  if (!json)
    print(`Plan: ${JSON.stringify({ ...config, faults: faults.length, operations: operations.length }, null, 2)}`)
  const { line, flush } = bufferedPrinter()
  const inject = mutation === undefined ? {} : { inject: mutation.inject }
  const { plan: _plan, ...result } = await runNodeSimulation({
    seed: plan.seed,
    plan,
    ...inject,
    ...(json ? {} : { onLine: line }),
  })
  flush()
  print(JSON.stringify(result, null, 2))
  return result.violation === null ? 0 : 1
}

/** Shrinks the plan of a failing seed and saves the result to a file that `--plan` can replay. */
async function shrinkAndSave(plan: NodePlan, mutation: NodeMutation | undefined): Promise<void> {
  const { seed } = plan
  const inject = mutation === undefined ? {} : { inject: mutation.inject }
  const { violation } = await runNodeSimulation({ seed, plan, ...inject })
  if (violation === null) return print(`Seed ${seed} violates no invariant, so there is nothing to shrink`)
  const shrunk = await shrinkPlan({ plan, invariant: violation.invariant, ...inject })
  const file = join(tmpdir(), `quorate-simulation-${seed}.json`)
  await writeFile(file, JSON.stringify(shrunk.plan, null, 2))
  print(
    `Seed ${seed} was shrunk in ${shrunk.runs} runs, from ${plan.faults.length} faults to ${shrunk.plan.faults.length} and from ${plan.operations.length} operations to ${shrunk.plan.operations.length}. Replay it with: npm run sim -- --node --plan ${file}${mutation === undefined ? '' : ` --mutation ${mutation.name}`}`,
  )
  print(`${violation.invariant}: ${shrunk.result.violation!.message}`)
  for (const fault of shrunk.plan.faults) print(`  ${JSON.stringify(fault)}`)
}

async function runAndPrintNodeCampaign(
  firstSeed: number,
  seeds: number,
  mutation: NodeMutation | undefined,
  json: boolean,
): Promise<NodeCampaignSummary> {
  const summary = await runNodeCampaign({
    firstSeed,
    seeds,
    ...(mutation === undefined ? {} : { inject: mutation.inject }),
    onResult: ({ seed, violation }) => {
      if (json) return
      if (violation !== null) printViolation(violation, mutation)
      const done = seed - firstSeed + 1
      if (done % 100 === 0) process.stderr.write(`Node simulator: ${done} of ${seeds} seeds done\n`)
    },
  })
  if (!json) {
    printSummary(summary, `${summary.frames} frames`)
    for (const { seed, invariant } of summary.violations.slice(0, 3))
      if (invariant !== 'determinism') await shrinkAndSave(generateNodePlan(seed), mutation)
  }
  return summary
}

function runAndPrintCoreCampaign(
  firstSeed: number,
  seeds: number,
  mutation: Mutation | undefined,
  json: boolean,
): CampaignSummary {
  const summary = runCampaign({
    firstSeed,
    seeds,
    mutation,
    onResult: ({ seed, violation }) => {
      if (json) return
      if (violation !== null) printViolation(violation, mutation)
      const done = seed - firstSeed + 1
      if (done % 500 === 0) process.stderr.write(`Core simulator: ${done} of ${seeds} seeds done\n`)
    },
  })
  if (!json) printSummary(summary, `${summary.messages} messages`)
  return summary
}

interface MutationSearch {
  readonly from: number | undefined
  /** The maximum number of seeds to try for each bug. */
  readonly budget: number
  readonly only?: string | undefined
  readonly record?: boolean
}

/**
 * Injects each bug in turn and searches for a seed that catches it. Bugs of the consensus core run in the core
 * simulator; bugs of the host and the stores run in the node simulator.
 */
async function catchMutations(search: MutationSearch, json: boolean): Promise<MutationOutcome[]> {
  const { from, budget, only, record } = search
  const runners = [
    ...mutations.map((bug) => [bug.name, (seed: number) => runMutation(bug, seed, budget)] as const),
    ...nodeMutations.map((bug) => [bug.name, (seed: number) => runNodeMutation(bug, seed, budget)] as const),
  ].filter(([name]) => only === undefined || name === only)
  if (runners.length === 0) throw new RangeError(`There is no injected bug named "${only}"`)
  const outcomes: MutationOutcome[] = []
  for (const [name, run] of runners) {
    const firstSeed = from ?? (record ? readBugSeeds()[name]?.seed : undefined) ?? 1
    const outcome = await run(firstSeed)
    outcomes.push(outcome)
    if (record) recordBugSeed(outcome)
    if (!json) print(`${name.padEnd(36)} ${describeOutcome(outcome)}`)
  }
  return outcomes
}

/** Runs both campaigns and all injected bugs (`--all`), and returns the exit code. */
async function runAll(
  firstSeed: number,
  coreSeeds: number,
  nodeSeeds: number,
  budget: number,
  json: boolean,
): Promise<number> {
  if (!json) print('Core simulator')
  const core = runAndPrintCoreCampaign(firstSeed, coreSeeds, undefined, json)
  if (!json) print('\nNode simulator')
  const node = await runAndPrintNodeCampaign(firstSeed, nodeSeeds, undefined, json)
  if (!json) print('\nInjected bugs')
  const caught = await catchMutations({ from: firstSeed, budget }, json)
  const missed = caught.filter(({ caughtAfterSeeds }) => caughtAfterSeeds === null).length
  if (json) print(JSON.stringify({ core, node, mutations: caught }, null, 2))
  else
    print(
      `\n${caught.length - missed} of ${caught.length} injected bugs caught; ${core.violations.length + node.violations.length} violations without injected bugs`,
    )
  return core.violations.length + node.violations.length + missed === 0 ? 0 : 1
}

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      node: { type: 'boolean', default: false },
      all: { type: 'boolean', default: false },
      'seeds-core': { type: 'string' },
      'seeds-node': { type: 'string' },
      plan: { type: 'string' },
      shrink: { type: 'boolean', default: false },
      seeds: { type: 'string' },
      from: { type: 'string' },
      seed: { type: 'string' },
      mutations: { type: 'boolean', default: false },
      mutation: { type: 'string' },
      budget: { type: 'string' },
      record: { type: 'boolean', default: false },
      json: { type: 'boolean', default: false },
      help: { type: 'boolean', default: false },
    },
  })
  if (values.help) {
    print(usage)
    return 0
  }
  const firstSeed = parseInteger(values.from, 'from', 1)

  const budget = parseInteger(values.budget, 'budget', 500)

  if (values.record && !values.mutations) throw new RangeError('--record requires --mutations')
  if (values.all && values.mutation !== undefined) throw new RangeError('--all injects every bug: omit --mutation')
  if (values.all) {
    return runAll(
      firstSeed,
      parseInteger(values['seeds-core'], 'seeds-core', 2000),
      parseInteger(values['seeds-node'], 'seeds-node', 200),
      budget,
      values.json,
    )
  }
  if (values.mutations) {
    const from = values.from === undefined ? undefined : firstSeed
    const outcomes = await catchMutations({ from, budget, only: values.mutation, record: values.record }, values.json)
    if (values.json) print(JSON.stringify({ mutations: outcomes }, null, 2))
    return outcomes.some(({ caughtAfterSeeds }) => caughtAfterSeeds === null) ? 1 : 0
  }
  const bug = findMutation(values.mutation, values.node)
  if (values.node || bug.node !== undefined) {
    const mutation = bug.node
    if (values.plan !== undefined)
      return replayNodes(JSON.parse(await readFile(values.plan, 'utf8')) as NodePlan, mutation, values.json)
    if (values.seed !== undefined) {
      const seed = parseInteger(values.seed, 'seed', 1)
      if (!values.shrink) return replayNodes(planOfSeed(seed, mutation), mutation, values.json)
      await shrinkAndSave(planOfSeed(seed, mutation), mutation)
      return 0
    }
    const summary = await runAndPrintNodeCampaign(
      firstSeed,
      parseInteger(values.seeds, 'seeds', 200),
      mutation,
      values.json,
    )
    if (values.json) print(JSON.stringify(summary, null, 2))
    return summary.violations.length === 0 ? 0 : 1
  }

  if (values.shrink || values.plan !== undefined) throw new RangeError('--shrink and --plan require --node')
  if (values.seed !== undefined) {
    const options = optionsFor(parseInteger(values.seed, 'seed', 1), bug.core)
    if (!values.json) print(`Plan: ${JSON.stringify(options.plan, null, 2)}`)
    const { line, flush } = bufferedPrinter()
    const result = runSimulation({ ...options, ...(values.json ? {} : { onLine: line }) })
    flush()
    print(JSON.stringify(result, null, 2))
    return result.violation === null ? 0 : 1
  }

  const summary = runAndPrintCoreCampaign(firstSeed, parseInteger(values.seeds, 'seeds', 200), bug.core, values.json)
  if (values.json) print(JSON.stringify(summary, null, 2))
  return summary.violations.length === 0 ? 0 : 1
}

try {
  process.exitCode = await main()
} catch (error) {
  process.stderr.write(`${error instanceof Error ? error.message : String(error)}\n${usage}\n`)
  process.exitCode = 2
}

/**
 * A torture test that runs jobs on full nodes in separate processes. It kills one node after another, usually the
 * coordinator and occasionally all of them. Each output must equal that of the same job with `engine: 'inline'` byte
 * for byte, and nothing may be left behind.
 */
import { mkdir, readdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { type KV, openLocal, openOutput } from 'quorate'
import type { JobResult } from '../../../src/mapreduce/index.js'
import { readRecord } from '../../../src/mapreduce/record/job-record.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { until } from '../../support/conditions.js'
import { jobs } from './cluster.js'
import { JobCluster } from './member-process.js'
import { optionsOf, type SentJob } from './sent-job.js'
import { makeDocuments } from './sequential.js'

export interface JobTortureOptions {
  readonly seed: number
  readonly kills: number
  /** Called for each kill and each violation. */
  readonly log: (text: string) => void
}

export interface JobTortureSummary {
  readonly kills: number
  /** How many of the kills hit the job's coordinator. */
  readonly coordinators: number
  readonly jobs: number
  readonly violations: readonly string[]
}

/** The minimum duration of a task, so that a job does not end before a node is killed. */
const waitMs = 400
/** Without a limit on the kills per job, jobs would make little progress and few outputs would be compared. */
const maxKillsPerJob = 4
const kinds = ['folder', 'kv', 'array'] as const
const names = ['steered-places', 'steered-sorted', 'by-count'] as const

/** The entire content of an output, in order. `location` is its directory, or its prefix in the store. */
async function contentOf({ output }: JobResult, kv: KV, location: string): Promise<string> {
  if (output.kind === 'array') return JSON.stringify(output.pairs)
  if (output.kind === 'kv') {
    const pairs: unknown[] = []
    for await (const pair of (await openOutput(kv, `${location}/`)).scan()) pairs.push(pair)
    return JSON.stringify(pairs)
  }
  const files = (await readdir(location)).sort()
  const contents = await Promise.all(files.map((name) => readFile(join(location, name), 'latin1')))
  // The manifest contains the id of the job, which differs between runs.
  return JSON.stringify([files, contents]).replace(/[0-9a-f]{32}/g, 'id')
}

export async function runJobTorture({ seed, kills, log }: JobTortureOptions): Promise<JobTortureSummary> {
  const random = new SeededRandom(seed)
  // There are more nodes than replicas, so that each map reads one shard.
  const cluster = await JobCluster.start({ size: 4, workers: () => 2, threadMode: {} })
  const reference = await openLocal({ location: join(cluster.directory, 'calm'), jobs })
  const expected = new Map<string, string>()
  const violations: string[] = []
  const violated = (text: string): void => {
    violations.push(text)
    log(text)
  }
  let killed = 0
  let coordinators = 0
  let ran = 0
  try {
    const input = join(cluster.directory, 'input')
    await mkdir(input)
    for (const { key, text } of makeDocuments(seed, 24, 3000, { plain: true })) {
      await writeFile(join(input, key), text)
      for (const { kv } of [cluster.client, reference]) await kv.put(`doc/${key}`, text)
    }

    const killOne = async (jobId: string): Promise<void> => {
      await sleep(random.next() * 2500)
      const { nodes } = await cluster.client.clusterStatus()
      const coordinator = nodes.find(({ status }) => status?.jobs.some((job) => job.jobId === jobId))?.id
      const isCoordinator = coordinator !== undefined && random.next() < 0.7
      const victim = isCoordinator ? coordinator : cluster.ids[Math.floor(random.next() * cluster.ids.length)]!
      const victims = random.chance(0.1) ? cluster.ids : [victim]
      await Promise.all(victims.map((id) => cluster.kill(id)))
      killed++
      if (victim === coordinator) coordinators++
      log(
        `${killed}/${kills} ${victims.length > 1 ? 'all, with ' : ''}${victim}${victim === coordinator ? ', which ran the job' : ''}`,
      )
      await sleep(random.next() * 1500)
      await cluster.restartAll()
    }

    while (killed < kills) {
      const kind = kinds[ran % kinds.length]!
      const job = names[Math.floor(ran / kinds.length) % names.length]!
      const label = `job ${ran} (${job}, ${kind})`
      const output = join(cluster.directory, `out-${ran}`)
      const directory = join(cluster.directory, `steering-${ran}`)
      const sent: SentJob = {
        job,
        params: { folder: directory, waitMs },
        reducers: 4,
        splitBytes: 4000,
        compress: ran % 2 === 1,
        before: job === 'by-count' ? 'steered' : undefined,
        detached: random.chance(0.5),
        input: kind === 'folder' ? { files: input } : { kv: 'doc/' },
        output: kind === 'folder' ? { folder: output } : kind === 'kv' ? { kv: `${output}/` } : 'array',
      }
      ran++
      if (!expected.has(`${job} ${kind}`)) {
        const options = {
          ...optionsOf({ ...sent, params: { folder: directory }, detached: false }),
          engine: 'inline',
        } as const
        expected.set(
          `${job} ${kind}`,
          await contentOf(await reference.mapReduce(options).result(), reference.kv, output),
        )
        await rm(output, { recursive: true, force: true })
      }
      const starter = cluster.ids[Math.floor(random.next() * cluster.ids.length)]!
      const jobId = await cluster.run(starter, sent)
      // Until the job is recorded, it would be lost with its node.
      await until(async () => {
        const { orphan, end } = await readRecord(cluster.client.kv, jobId)
        return orphan !== undefined || end !== undefined
      }, `${label} is in the store`)
      let hasEnded = false
      const ended = cluster.client
        .job(jobId)
        .result()
        .finally(() => {
          hasEnded = true
        })
      ended.catch(() => {})
      try {
        for (let left = maxKillsPerJob; left > 0 && !hasEnded && killed < kills; left--) await killOne(jobId)
        const found = await contentOf(await ended, cluster.client.kv, output)
        if (found !== expected.get(`${job} ${kind}`))
          violated(`${label}: the output differs from that of the inline engine`)
      } catch (error) {
        violated(`${label}, ${jobId}: ${error}`)
      }
      await rm(output, { recursive: true, force: true })
    }
    const left = (await readdir(cluster.directory)).filter((name) => name.startsWith('.'))
    if (left.length > 0) violated(`Files were left next to the outputs: ${left}`)
    for await (const key of cluster.client.kv.keys({ prefix: 'quorate/job/' }))
      if (!/\/end(\/\d+)?$/.test(String(Buffer.from(key)))) violated(`A key was left in the store: ${Buffer.from(key)}`)
  } finally {
    await reference.close()
    await cluster.close()
  }
  return { kills: killed, coordinators, jobs: ran, violations }
}

/** Which job a command means: one of those that are there by name, or a module of the user's. */
import { stat } from 'node:fs/promises'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { readyJobs } from '../../mapreduce/api/built-in-jobs.js'
import { type AnyJob, isJob, isJobName } from '../../mapreduce/api/job.js'
import { loadDefault } from '../../mapreduce/task/load-module.js'

interface ReadyJob {
  /** What it wants to know first: an argument before the files. */
  readonly wants?: string
  /** Its name for input whose first file is JSON by its name. */
  readonly forJson?: string
}

const usages: Readonly<Record<string, ReadyJob>> = {
  'word-count': {},
  grep: { wants: 'pattern' },
  sort: {},
  'count-by': { wants: 'column', forJson: 'count-by-json' },
  index: {},
}

export interface FoundJob {
  readonly job: AnyJob
  readonly url: URL
  readonly params: unknown
  /** The arguments that are left: the input. */
  readonly inputs: readonly string[]
}

/** `name`: of a ready job, or a path. `params`: as JSON. @throws InvalidArgumentError */
export async function findJob(name: string, rest: readonly string[], params: string | undefined): Promise<FoundJob> {
  const usage = Object.hasOwn(usages, name) ? usages[name] : undefined
  if (usage === undefined) {
    const url = pathToFileURL(resolve(name))
    return { job: await loadJob(name, url), url, params: parseParams(params), inputs: rest }
  }
  if (params !== undefined) throw new InvalidArgumentError(`--params is for jobs of your own: ${name} takes none`)
  const { wants, forJson } = usage
  const [first, ...others] = rest
  if (wants !== undefined && first === undefined) throw new InvalidArgumentError(`${name} needs a ${wants}`)
  if (name === 'grep') checkPattern(first!)
  const inputs = wants === undefined ? rest : others
  const isJson = /\.(?:json|jsonl|ndjson)(?:\.gz|\.zst)?$/i.test(inputs[0] ?? '')
  const url = readyJobs[isJson && forJson !== undefined ? forJson : name]!
  return { job: await loadJob(name, url), url, params: wants && { [wants]: first }, inputs }
}

/** What is known here of a job that nodes run. */
export interface ClusterJob extends Pick<FoundJob, 'params' | 'inputs'> {
  readonly job: Pick<AnyJob, 'name' | 'sorted'>
  readonly url?: URL
}

/** As `findJob`, but a name is enough: the nodes have the module. */
export async function findClusterJob(
  name: string,
  rest: readonly string[],
  params: string | undefined,
): Promise<ClusterJob> {
  if (Object.hasOwn(usages, name) || !isJobName(name) || (await isFile(name))) return findJob(name, rest, params)
  return { job: { name }, params: parseParams(params), inputs: rest }
}

async function isFile(path: string | URL): Promise<boolean> {
  return (await stat(path).catch(() => undefined))?.isFile() ?? false
}

async function loadJob(name: string, url: URL): Promise<AnyJob> {
  if (!(await isFile(url)))
    throw new InvalidArgumentError(`there is no job ${name}: name a file, or ${Object.keys(usages).join(', ')}`)
  let found: unknown
  try {
    found = await loadDefault(url.href)
  } catch (cause) {
    throw new InvalidArgumentError(`${name} cannot be loaded: ${messageOf(cause)}`, 'INVALID_JOB', { cause })
  }
  if (!isJob(found)) throw new InvalidArgumentError(`${name} has no job as its default export`, 'INVALID_JOB')
  return found
}

function parseParams(text: string | undefined): unknown {
  try {
    return text === undefined ? undefined : JSON.parse(text)
  } catch (cause) {
    throw new InvalidArgumentError(`--params is no JSON: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
  }
}

/** Here, and not for each line in each thread. */
function checkPattern(pattern: string): void {
  try {
    new RegExp(pattern, 'u')
  } catch (cause) {
    throw new InvalidArgumentError(messageOf(cause), 'INVALID_ARGUMENT', { cause })
  }
}

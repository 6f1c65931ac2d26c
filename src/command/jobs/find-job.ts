/** Resolves the job argument of a command to a built-in job or to the user's module. */
import { stat } from 'node:fs/promises'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { builtInJobs } from '../../mapreduce/api/built-in-jobs.js'
import { type AnyJob, isJob, isJobName } from '../../mapreduce/api/job.js'
import { loadDefault } from '../../mapreduce/task/load-module.js'
import { hasJsonExtension } from './job-input.js'

interface BuiltInJobUsage {
  /** The name of a parameter that the job takes as an argument before the files. */
  readonly parameter?: string
  /** The job to run instead when the input is the store, or its first file has a JSON extension. */
  readonly jsonVariant?: string
}

const usages: Readonly<Record<string, BuiltInJobUsage>> = {
  'word-count': {},
  grep: { parameter: 'pattern' },
  sort: {},
  'count-by': { parameter: 'column', jsonVariant: 'count-by-json' },
  index: {},
}

export interface FoundJob {
  readonly job: AnyJob
  readonly url: URL
  readonly params: unknown
  /** The remaining arguments, which name the input. */
  readonly inputs: readonly string[]
}

/**
 * `name` is the name of a built-in job or the path of a module, and `params` is JSON. Throws `InvalidArgumentError`.
 */
export async function findJob(
  name: string,
  rest: readonly string[],
  params: string | undefined,
  readsStore = false,
): Promise<FoundJob> {
  const usage = Object.hasOwn(usages, name) ? usages[name] : undefined
  if (usage === undefined) {
    const url = pathToFileURL(resolve(name))
    return { job: await loadJob(name, url), url, params: parseParams(params), inputs: rest }
  }
  if (params !== undefined)
    throw new InvalidArgumentError(`The built-in job ${name} does not take --params: that option is for your own jobs`)
  const { parameter, jsonVariant } = usage
  const [first, ...others] = rest
  if (parameter !== undefined && first === undefined)
    throw new InvalidArgumentError(`The job ${name} needs a ${parameter} as its first argument`)
  if (name === 'grep') checkPattern(first!)
  const inputs = parameter === undefined ? rest : others
  const isJson = readsStore || hasJsonExtension(inputs[0] ?? '')
  const url = builtInJobs[isJson && jsonVariant !== undefined ? jsonVariant : name]!
  return { job: await loadJob(name, url), url, params: parameter && { [parameter]: first }, inputs }
}

/** What this process knows about a job that runs on a cluster. */
export interface ClusterJob extends Pick<FoundJob, 'params' | 'inputs'> {
  readonly job: Pick<AnyJob, 'name' | 'sorted'>
  readonly url?: URL
}

/** Like `findJob`, but also accepts the name of a job whose module only the nodes have. */
export async function findClusterJob(
  name: string,
  rest: readonly string[],
  params: string | undefined,
  readsStore: boolean,
): Promise<ClusterJob> {
  if (Object.hasOwn(usages, name) || !isJobName(name) || (await isFile(name)))
    return findJob(name, rest, params, readsStore)
  return { job: { name }, params: parseParams(params), inputs: rest }
}

async function isFile(path: string | URL): Promise<boolean> {
  return (await stat(path).catch(() => undefined))?.isFile() ?? false
}

async function loadJob(name: string, url: URL): Promise<AnyJob> {
  if (!(await isFile(url)))
    throw new InvalidArgumentError(
      `There is no job "${name}": name a module file, or one of ${Object.keys(usages).join(', ')}`,
    )
  let found: unknown
  try {
    found = await loadDefault(url.href)
  } catch (cause) {
    throw new InvalidArgumentError(`${name} cannot be loaded: ${messageOf(cause)}`, 'INVALID_JOB', { cause })
  }
  if (!isJob(found))
    throw new InvalidArgumentError(
      `The default export of ${name} is not a job: export the result of defineJob()`,
      'INVALID_JOB',
    )
  return found
}

function parseParams(text: string | undefined): unknown {
  try {
    return text === undefined ? undefined : JSON.parse(text)
  } catch (cause) {
    throw new InvalidArgumentError(`--params is not valid JSON: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
  }
}

/** Reports an invalid pattern once, before it can fail on every line in every thread. */
function checkPattern(pattern: string): void {
  try {
    new RegExp(pattern, 'u')
  } catch (cause) {
    throw new InvalidArgumentError(messageOf(cause), 'INVALID_ARGUMENT', { cause })
  }
}

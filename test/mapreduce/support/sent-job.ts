/** The jobs that tests send to members in other processes. */
import { fromFiles, fromItems, fromJob, fromKv, toArray, toFolder, toKv } from 'quorate'
import type { JobInput, JobOptions, JobOutput } from 'quorate/mapreduce'

/** A job in the form that is sent over the IPC channel. */
export interface SentJob {
  /** Default: `steered`. */
  readonly job?: string
  /** The name of a job to chain before this one, with the same parameters and number of reducers. */
  readonly before?: string | undefined
  readonly input: { readonly files: string } | { readonly kv: string } | { readonly items: readonly string[] }
  readonly output: { readonly folder: string; readonly overwrite?: boolean } | { readonly kv: string } | 'array'
  readonly params: unknown
  readonly reducers: number
  readonly splitBytes: number
  readonly compress?: boolean
  readonly detached?: boolean
}

function inputOf({ input }: SentJob): JobInput {
  if ('files' in input) return fromFiles(input.files)
  return 'kv' in input ? fromKv({ prefix: input.kv }) : fromItems(input.items)
}

function outputOf({ output }: SentJob): JobOutput {
  if (output === 'array') return toArray()
  if ('kv' in output) return toKv({ prefix: output.kv })
  return toFolder(output.folder, { overwrite: output.overwrite ?? false })
}

export function optionsOf(sent: SentJob): JobOptions<JobOutput> {
  const { job = 'steered', before, ...options } = sent
  const { params, reducers } = options
  const input = before === undefined ? inputOf(sent) : fromJob({ job: before, input: inputOf(sent), params, reducers })
  return { ...options, job, input, output: outputOf(sent), backupAfterMs: 0 }
}

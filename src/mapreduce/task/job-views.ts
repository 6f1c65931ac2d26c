/**
 * Rebuilds the views of a job in the process that needs them, from the job's `reads` and `writes` or from a signature.
 *
 * Invariant: a job starts only if its declarations match the views that its caller has passed (check-views.ts).
 */
import { asBuffer } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import { declarationOf, type ViewDeclaration } from '../../view/declaration.js'
import type { CodecName, ViewFormat } from '../../view/format.js'
import type { KeySource } from '../api/input.js'
import type { AnyJob } from '../api/job.js'
import { signatureOf, type ViewFactory } from '../api/views.js'

export type Use = 'reads' | 'writes'

/** A view or range, without its bounds. Only one of several inputs has a name. */
export type ViewReference = Pick<KeySource, 'name' | 'prefix' | 'view'>
export type NamedView = Omit<ViewReference, 'prefix'>

/** What a coordinator knows of a job's views. */
export interface DescribedViews {
  /** The job's `input`, if it parses the stored bytes by itself. */
  readonly parses?: string | undefined
  readonly reads?: readonly NamedView[] | undefined
  readonly writes?: readonly NamedView[] | undefined
}

export const invalidJob = (message: string, cause?: unknown) =>
  new InvalidArgumentError(message, 'INVALID_JOB', { cause })

/** Returns the declared views by name. The code of views is loaded only for a job that has some. */
export async function declaredViews(job: AnyJob, use: Use): Promise<Map<string | undefined, ViewDeclaration>> {
  if (job[use] === undefined) return new Map()
  const { View } = await import('../../view/view.js')
  const kv = { view: (prefix: string, values?: CodecName) => new View({} as ExtendedKV, prefix, values) }
  try {
    const result = job[use](kv as ViewFactory)
    const isSingle = use === 'writes' || declarationOf(result) !== undefined
    const views = isSingle ? [[undefined, result] as const] : Object.entries(result ?? {})
    if (views.length === 0 || !views.every(([, view]) => declarationOf(view)))
      throw new TypeError(`got ${describe(result)}`)
    return new Map(views.map(([name, view]) => [name, declarationOf(view)!]))
  } catch (cause) {
    throw invalidJob(
      `\`${use}\` of job ${job.name} must return views, using only \`kv.view\`: ${messageOf(cause)}`,
      cause,
    )
  }
}

export const parsesBytes = ({ input }: AnyJob): boolean => input !== undefined && input !== 'auto'

export async function describeViews(job: AnyJob): Promise<DescribedViews> {
  const list = async (use: Use) =>
    [...(await declaredViews(job, use))].map(([name, view]) => ({ name, view: signatureOf(view, use) }))
  return { parses: parsesBytes(job) ? job.input : undefined, reads: await list('reads'), writes: await list('writes') }
}

/** The prefix is the caller's, so one declaration serves the views of all tenants. */
export async function formatOf(job: AnyJob, use: Use, reference: ViewReference): Promise<ViewFormat<unknown, unknown>> {
  const { codec, hasParts } = reference.view!
  const values = (await declaredViews(job, use)).get(reference.name)?.format.values ?? (codec as CodecName)
  const { ViewFormat } = await import('../../view/format.js')
  return new ViewFormat(asBuffer(reference.prefix).toString(), values, hasParts)
}

/** Compares the views that a job declares with those that its caller has passed, before any task runs. */
import { asBuffer } from '../../base/bytes.js'
import type { CheckedOptions } from '../api/job-options.js'
import { sourcesOf } from '../api/store-input.js'
import type { ViewSignature } from '../api/views.js'
import { type DescribedViews, invalidJob, type NamedView, type Use, type ViewReference } from '../task/job-views.js'

/** @throws InvalidArgumentError `INVALID_JOB` if tasks would not read or write the views as the caller's own do */
export function checkViews({ job, before, input, output }: CheckedOptions, described: DescribedViews): void {
  const { parses, reads = [], writes = [] } = described
  const first = before[0]?.job ?? job
  const sources = sourcesOf(input)
  if (parses !== undefined && sources.some(({ view }) => view !== undefined && isBypassed(view, parses)))
    throw invalidJob(
      `Job ${first} parses stored bytes (\`input: '${parses}'\`), which would bypass the view: leave \`input\` out, or pass \`fromKv({ prefix })\``,
    )
  checkDeclared(first, 'reads', reads, sources)
  if (output.kind === 'view') checkDeclared(job, 'writes', writes, [{ ...output, name: undefined }])
}

/** Whether a job that parses the stored bytes in this format could see other values than the view returns. */
function isBypassed(view: ViewSignature, parses: string): boolean {
  return parses === 'json' || hasFunctions(view) || view.codec === 'msgpack'
}

function checkDeclared(job: string, use: Use, declared: readonly NamedView[], given: readonly ViewReference[]): void {
  // Each declared view must be given, with the same signature.
  for (const { name, view } of declared) {
    const expected = describeView(view)
    const found = describeView(given.find((each) => each.name === name)?.view)
    if (found === expected) continue
    const named = name === undefined ? expected : `${expected} as \`${name}\``
    throw invalidJob(`Job ${job} ${use} ${named}, but got ${found}: pass the view that \`${use}\` declares`)
  }
  // Each given view that has functions must be declared.
  for (const { name, prefix, view } of given) {
    if (view === undefined || !hasFunctions(view) || declared.some((each) => each.name === name)) continue
    const example = name === undefined ? 'kv.view(…)' : `({ ${name}: kv.view(…) })`
    throw invalidJob(
      `"${asBuffer(prefix)}" is ${describeView(view)}, whose functions cannot be sent to another process: declare it in the definition of job ${job} too, as \`${use}: (kv) => ${example}\`, or pass a view without functions. Chain a built-in job with one of your own that declares the view`,
    )
  }
}

const hasFunctions = ({ codec, hasSchema, indexes }: ViewSignature): boolean =>
  codec === 'custom' || hasSchema || indexes.length > 0

function describeView(view: ViewSignature | undefined): string {
  if (view === undefined) return 'no such view'
  const features = [`${view.codec} codec`, view.hasSchema && 'schema', view.hasParts && 'key parts', ...view.indexes]
  return `a view (${features.filter(Boolean).join(', ')})`
}

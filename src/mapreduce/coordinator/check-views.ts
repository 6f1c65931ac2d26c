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
  for (const { view } of parses === undefined ? [] : sources)
    if (view !== undefined && (parses === 'json' || hasFunctions(view) || view.codec === 'msgpack'))
      throw invalidJob(
        `Job ${first} parses stored bytes (\`input: '${parses}'\`), which would bypass the view: leave \`input\` out, or pass \`fromKv({ prefix })\``,
      )
  checkDeclared(first, 'reads', reads, sources)
  if (output.kind === 'view') checkDeclared(job, 'writes', writes, [{ ...output, name: undefined }])
}

function checkDeclared(job: string, use: Use, declared: readonly NamedView[], given: readonly ViewReference[]): void {
  for (const { name, view } of declared) {
    const found = describeView(given.find((each) => each.name === name)?.view)
    if (found !== describeView(view))
      throw invalidJob(
        `Job ${job} ${use} ${describeView(view)}${name === undefined ? '' : ` as \`${name}\``}, but got ${found}: pass the view that \`${use}\` declares`,
      )
  }
  for (const { name, prefix, view } of given)
    if (view !== undefined && hasFunctions(view) && !declared.some((each) => each.name === name))
      throw invalidJob(
        `"${asBuffer(prefix)}" is ${describeView(view)}, whose functions cannot be sent to another process: declare it in the definition of job ${job} too, as \`${use}: (kv) => ${name === undefined ? 'kv.view(…)' : `({ ${name}: kv.view(…) })`}\`, or pass a view without functions`,
      )
}

const hasFunctions = ({ codec, hasSchema, indexes }: ViewSignature): boolean =>
  codec === 'custom' || hasSchema || indexes.length > 0

function describeView(view: ViewSignature | undefined): string {
  if (view === undefined) return 'no such view'
  const features = [`${view.codec} codec`, view.hasSchema && 'schema', view.hasParts && 'key parts', ...view.indexes]
  return `a view (${features.filter(Boolean).join(', ')})`
}

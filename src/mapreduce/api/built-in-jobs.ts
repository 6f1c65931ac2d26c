/** The built-in jobs, which every node can run without registering a module. */
const job = (file: string) => new URL(`../jobs/${file}.js`, import.meta.url)

const jobs = {
  'word-count': job('word-count'),
  grep: job('grep'),
  sort: job('sort'),
  'count-by': job('count-by'),
  'count-by-json': job('count-by-json'),
  aggregate: job('aggregate'),
  index: job('index-words'),
}

/** The name of a built-in job. */
export type ReadyJobName = keyof typeof jobs

export const builtInJobs: Readonly<Record<string, URL>> = jobs

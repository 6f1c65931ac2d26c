/** A local store with jobs whose definitions are given as text, as users write them in JavaScript. */
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { openLocal } from '../../../src/index.js'

export type OwnJobs = Awaited<ReturnType<typeof openWithJobs>>

export async function openWithJobs(definitions: Record<string, string>, define = 'defineJob', options = {}) {
  const directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
  const library = new URL(`../../../src/mapreduce/api/${define === 'defineJoin' ? 'join' : 'job'}.js`, import.meta.url)
  const jobs: Record<string, URL> = {}
  for (const [name, text] of Object.entries(definitions)) {
    jobs[name] = pathToFileURL(join(directory, `${name}.mjs`))
    await writeFile(
      jobs[name],
      `import { ${define} } from '${library}'\nexport default ${define}({ name: '${name}', ${text} })`,
    )
  }
  const store = await openLocal({ location: join(directory, 'data'), jobs, workers: 1, ...options })
  return { store, directory, close: () => store.close().then(() => rm(directory, { recursive: true })) }
}

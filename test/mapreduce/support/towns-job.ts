/** A job that every build can load, because its module is outside the package and has no relative import. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const source = `
import { defineJob } from '${new URL('../../../src/mapreduce/api/job.js', import.meta.url)}'

export default defineJob({
  name: 'towns',
  input: 'csv',
  map: ({ value }, { emit }) => emit(value.town, 1),
  reduce: (town, ones) => [...ones].length,
})
`

/** Resolves to the `jobs` option for a job that counts the rows of each `town`. */
export async function writeTownsJob(directory: string): Promise<{ towns: URL }> {
  const path = join(directory, 'towns.mjs')
  await writeFile(path, source)
  return { towns: pathToFileURL(path) }
}

/** A job that has the same version in every build, because its module is outside the package and has no relative import. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const source = `
import { appendFileSync, readFileSync } from 'node:fs'
import { setTimeout } from 'node:timers/promises'
import { defineJob } from '${new URL('../../../src/mapreduce/api/job.js', import.meta.url)}'

export default defineJob({
  name: 'towns',
  input: 'csv',
  async map({ value }, { emit, params }) {
    if (params?.meetAt !== undefined) {
      appendFileSync(params.meetAt, process.pid + '\\n')
      while (new Set(readFileSync(params.meetAt, 'utf8').match(/\\d+\\n/g)).size < 2) await setTimeout(10)
    }
    emit(value.town, 1)
  },
  reduce: (town, ones) => [...ones].length,
})
`

/**
 * Resolves to the `jobs` option for a job that counts the rows of each `town`. If its parameter `meetAt` is a path, no
 * map task ends until two processes run one.
 */
export async function writeTownsJob(directory: string): Promise<{ towns: URL }> {
  const path = join(directory, 'towns.mjs')
  await writeFile(path, source)
  return { towns: pathToFileURL(path) }
}

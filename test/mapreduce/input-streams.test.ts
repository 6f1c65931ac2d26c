/** Tests what happens to an input stream between the start of a job and its first read. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createReadStream } from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { expect } from 'chai'
import { fromFiles, type LocalStore, openLocal, toArray } from '../../src/index.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

const jobs = { 'inverted-index': new URL('../../examples/jobs/inverted-index.js', import.meta.url) }

const withStore = (use: (store: LocalStore, directory: string) => Promise<void>) =>
  withTempDirectory(async (directory) => {
    const store = await openLocal({ location: join(directory, 'data'), workers: 1, jobs })
    await use(store, directory).finally(() => store.close())
  })

const run = (store: LocalStore, stream: Readable, job = 'word-count') =>
  store.mapReduce({ job, input: fromFiles(stream), output: toArray(), reducers: 1 }).result()

describe('a job that reads a stream', () => {
  it('gets the output of a child process that exits before the job reads it', () =>
    withStore(async (store) => {
      const { output } = await run(store, spawn(process.execPath, ['-p', '"a a"']).stdout)
      expect(output.pairs).to.deep.equal([['a', 2]])
    }))

  it('gets that output as one record if it reads whole files', () =>
    withStore(async (store) => {
      const { output } = await run(store, spawn(process.execPath, ['-p', '"a a"']).stdout, 'inverted-index')
      expect(output.pairs.map(([word]) => word)).to.deep.equal(['a'])
    }))

  it('fails with an error that the stream emits before the job reads it', () =>
    withStore(async (store, directory) => {
      const error = await failureOf(run(store, createReadStream(join(directory, 'missing'))))
      expect(error).to.include({ code: 'INPUT_UNREADABLE' })
    }))

  it('lets the stream flow again if it fails without reading', () =>
    withStore(async (store) => {
      const stream = Readable.from(['a']).resume()
      const ended = once(stream, 'end')
      expect(await failureOf(run(store, stream, 'unknown'))).to.include({ code: 'UNKNOWN_JOB' })
      await ended
    }))
})

/**
 * Checks that the core produces the output recorded in test/raft/transcripts/*.txt. Run it with `REWRITE=1` to record
 * the current output instead.
 */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { Transcript } from './support/transcript.js'

const directory = fileURLToPath(new URL('../../../test/raft/transcripts/', import.meta.url))

describe('raft transcripts', () => {
  for (const name of readdirSync(directory).sort()) {
    if (!name.endsWith('.txt')) continue
    it(name.slice(0, -4), () => {
      const text = readFileSync(join(directory, name), 'utf8')
      const actual = Transcript.run(text)
      if (process.env['REWRITE'] === '1') writeFileSync(join(directory, name), actual)
      else expect(actual).to.equal(text)
    })
  }
})

/** Tests `quorate salvage`, and what the other commands say about a corrupt local store. */
import { readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { corruptRecords, valueKey } from '../backup/support/damaged-store.js'
import { withTempDirectory } from '../support/directories.js'
import { shell } from './support.js'

const withStore = (test: (directory: string, location: string) => Promise<void>) =>
  withTempDirectory(async (directory) => {
    const location = join(directory, 'data')
    const store = await openLocal({ location })
    for (const key of ['good', 'bad\n\x1b[2J']) await store.kv.put(key, 'value')
    await store.close()
    await test(directory, location)
  })

describe('quorate salvage', () => {
  it('lists the losses, exits with 3, and writes a backup that restores', () =>
    withStore(async (directory, location) => {
      await corruptRecords(location, valueKey('bad'))
      const { code, out, error } = await shell(
        directory,
        `quorate scan --local data; echo $?
        quorate salvage data saved; echo $?
        quorate restore saved --local new >/dev/null && quorate salvage new saved --json`,
      )
      const key = 'key "bad\\n\\u001b[2J"'
      expect(error).to.include(`quorate scan: The value of the ${key} does not match its checksum; `)
      expect(error).to.match(/quorate salvage \S+data FILE \(CORRUPTION\)\n$/)
      const lines = out.trimEnd().split('\n')
      expect(lines.slice(0, 2)).to.deep.equal(['1', `lost: The ${key} is lost: its value does not match its checksum`])
      expect(lines[2]).to.match(/^saved: 1 entries, \d+ bytes; 1 lost and 0 doubtful keys/)
      expect([lines[3], code]).to.deep.equal(['3', 0])
      expect(JSON.parse(lines[4]!)).to.include({ kind: 'summary', isComplete: true, entries: 1 })
    }))

  it('leaves no file after a refusal, and writes none into the directory', () =>
    withStore(async (directory, location) => {
      const store = await openLocal({ location })
      const script = 'quorate salvage data saved; echo $?; quorate salvage data data/local/../saved; echo $?'
      const { out, error } = await shell(directory, script).finally(() => store.close())
      expect(out).to.equal('1\n2\n')
      expect(error).to.match(/FOLDER_IN_USE.*\n.*is inside data/)
      expect(await readdir(directory)).to.deep.equal(['data'])
    }))
})

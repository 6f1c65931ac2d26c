/** Tests that every command names an argument that is missing or surplus, before it does anything. */
import { readdir } from 'node:fs/promises'
import { expect } from 'chai'
import { withTempDirectory } from '../support/directories.js'
import { allCommands, inProcess } from './in-process.js'

function errorOf(words: readonly string[]): Promise<string> {
  return withTempDirectory(async (directory) => {
    const { code, out, error } = await inProcess(directory, words)
    expect({ code, out, files: await readdir(directory) }, error).to.deep.equal({ code: 2, out: '', files: [] })
    return error
  })
}

describe('the arguments of a command', () => {
  for (const [name, { arguments: required, more = 0 }] of Object.entries(allCommands)) {
    if (required > 0)
      it(`are named if quorate ${name} lacks one`, async () => {
        for (let given = 0; given < required; given++)
          expect(await errorOf([name, ...Array(given).fill('a')])).to.match(
            /: The argument <(?!address)[^>]+> is missing /,
          )
      })
    if (more !== true)
      it(`are named if quorate ${name} has too many`, async () => {
        const error = await errorOf([name, ...Array(required + more).fill('a'), 'odd\u001b', 'last'])
        expect(error).to.include('Unexpected argument "odd\\u001b": the command takes ').and.not.include('--seeds')
      })
  }

  const cases = {
    'put key': 'The argument <value or -> is missing',
    'lock name': 'The argument <program> is missing',
    'put a b c': '"c": the command takes only <key> and <value or ->',
    'jobs a': '"a": the command takes no arguments',
    'serve a': '"a": the command takes no arguments',
    'retry mails': 'The argument <id> is missing',
    'retry mails odd --all': 'Unexpected argument "odd"',
    'reduce word-count odd': '"odd"',
    'recover a odd --yes': '"odd"',
  }
  for (const [line, message] of Object.entries(cases))
    it(`are named by quorate ${line}`, async () => {
      expect(await errorOf(line.split(' '))).to.include(message)
    })
})

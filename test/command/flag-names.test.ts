/** Tests how the command line rewrites the option names in the library's messages. */
import { expect } from 'chai'
import { commands } from '../../src/command/commands.js'
import { withFlags } from '../../src/command/flag-names.js'

describe('option names on the command line', () => {
  const rewrite = (command: string, message: string) => withFlags(message, commands[command]!.options)

  it('become flags, with values as a shell needs them', () => {
    expect(
      rewrite(
        'run',
        "set `headerLine`, `encoding: 'utf-16'`, `separator: ';'`, `columns: ['a', 'b']` or `splitBytes: 9`",
      ),
    ).to.equal("set --header-line, --encoding utf-16, --separator ';', --columns a,b or --split-bytes 9")
    expect(rewrite('run', "`escape: '\\\\'` `quote: ''`")).to.equal("--escape '\\' --quote none")
  })

  it("stay in the user's text, and if they belong to a job's module", () => {
    const message = 'a.csv:2: "\\" `headerLine`: `overwrite`": set `unordered: true`; `constructor`'
    expect(rewrite('run', message)).to.equal(message)
  })

  it('are not advised to a command that lacks them', () => {
    const advice = (text: string) =>
      rewrite('map', `bad row: ${text} (in map-0 on node a)`).replace(' (in map-0 on node a)', '!')
    expect(rewrite('run', 'exists: rename it, or set `overwrite` (EXISTS)')).to.equal('exists: rename it (EXISTS)')
    expect(advice('set `maxAttempts: 5`')).to.equal('bad row!')
    expect(advice('set `maxAttempts`, or set `columns`')).to.equal('bad row: set --columns!')
    expect(advice('set `columns`, or set `maxAttempts`; see above')).to.equal('bad row: set --columns; see above!')
  })
})

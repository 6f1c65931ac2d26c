/** Tests that values which act like an array cost other code nothing. store/replacing.test.ts tests how they act. */
import { execFileSync } from 'node:child_process'
import { expect } from 'chai'

describe('the values of a key', () => {
  it('are spread by concat, without turning off its fast path in V8 for all arrays', () => {
    const program = `
      import { ValuesOnce } from '${new URL('../../../src/mapreduce/shuffle/merge.js', import.meta.url)}'
      const all = [1].concat(new ValuesOnce([2, 3].values()))
      console.log(JSON.stringify({ all, isFast: %IsConcatSpreadableProtector() }))`
    const flags = ['--allow-natives-syntax', '--input-type=module', '--eval', program]
    const output = execFileSync(process.execPath, flags, { encoding: 'utf8' })
    expect(JSON.parse(output)).to.deep.equal({ all: [1, 2, 3], isFast: true })
  })
})

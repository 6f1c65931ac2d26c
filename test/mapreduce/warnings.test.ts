/** Tests the limits on the warnings of a job. */
import { expect } from 'chai'
import { addWarning } from '../../src/mapreduce/util/warnings.js'

describe('the warnings of a job', () => {
  it('keep one about a single file, even if many other files cause a different one', () => {
    const warnings: string[] = []
    for (let name = 0; name < 120; name++) addWarning(warnings, `Skipped ${name}.csv:2: "x": the row is short`)
    addWarning(warnings, 'Skipped z.csv:2: "Total,1": the row is a total')
    expect(warnings).to.have.length(11)
    expect(warnings.at(-1)).to.include('z.csv:2')
  })
})

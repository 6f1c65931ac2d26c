/** Tests `parseNumber`. */
import { expect } from 'chai'
import { InvalidArgumentError, parseNumber } from '../../../src/index.js'

describe('parseNumber', () => {
  it('reads text that has one meaning', () => {
    const cells: [number, ...unknown[]][] = [
      [1200.5, '1.200,50', '1,200.50', '1 200,50', '1\u202f200,50', '1\u00a0200.5', "1'200.50", '1’200.50', 1200.5],
      [1200.5, '$1,200.50', '1.200,50 €', 'EUR 1200,5', '1200.5USD', 'R$ 1.200,50', ' +1200.500 ', '1.2005e3'],
      [-12.5, '-12,5', '(12.50)', '12.50-', '−12.5', '-$12.50', '$-12.50', '$ (12.50)', '(€12,50)', '-1,25E+01'],
      [1_200_000, '1.200.000', '1,200,000', '12,00,000', '₹12,00,000.00', '1 200 000', '1.200e6', 1_200_000n],
      [0.125, '0.125', '0,125', '.125', '125e−3'],
      [12, '12,-', '12.–', '12.', '012', '12 kr'],
      [2 ** 53, '9007199254740992'],
    ]
    for (const [number, ...forms] of cells)
      for (const form of forms) expect(parseNumber(form), `${form}`).to.equal(number)
  })

  it('refuses everything else, and shows the cell', () => {
    const texts = [
      '',
      ' ',
      'N/A',
      '-',
      '0x1F',
      '0b1',
      '1_000',
      'NaN',
      'Infinity',
      '1e999',
      '1e-999',
      '12%',
      '5k',
      '50¢',
    ]
    texts.push('1,2,3', '12 34', '1,20.5', '1.200.5', '1,200 000', '01.02.2026', '2026-01-02', '12:30', '1,200.5e3')
    texts.push('--1', '-1-', '(-1)', '(1', '1+', '$1€', 'ABC 12', '1..', '1,', '9007199254740993')
    for (const text of texts) expect(() => parseNumber(text), text).to.throw(InvalidArgumentError, JSON.stringify(text))
    for (const cell of [null, undefined, true, [1], Number.NaN])
      expect(() => parseNumber(cell)).to.throw('not a number')
  })

  it('reads ambiguous text only with `decimal`, which rules out the other mark', () => {
    for (const text of ['1.200', '1,200', '-3.141', '$1,200'])
      expect(() => parseNumber(text), text).to.throw('can mean')
    const read = (decimal: '.' | ',') => ['1.200', '1,200', '7'].map((text) => parseNumber(text, { decimal }))
    expect([read('.'), read(',')]).to.deep.equal([
      [1.2, 1200, 7],
      [1200, 1.2, 7],
    ])
    expect(() => parseNumber('1.5', { decimal: ',' })).to.throw('with the decimal mark ","')
    expect(() => parseNumber('1.200,50', { decimal: '.' })).to.throw('with the decimal mark "."')
    expect(() => parseNumber('1', { decimal: ';' as ',' })).to.throw('Expected `decimal`')
    expect(() => parseNumber('1', { decimals: ',' } as object)).to.throw('did you mean `decimal`')
  })
})

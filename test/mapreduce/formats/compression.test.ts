/** Tests that compressed, wrongly encoded and binary files are read completely or rejected, whole and as streams. */
import { readFileSync } from 'node:fs'
import { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { gzipSync, zstdDecompressSync } from 'node:zlib'
import { expect } from 'chai'
import { unzstd } from '../../../src/mapreduce/formats/compression.js'
import { toUtf8, utf8Chunks } from '../../../src/mapreduce/formats/text-files.js'
import { ZstdFrames } from '../../../src/mapreduce/formats/zstd-frames.js'
import { errorsOf, readFile } from '../support/read-file.js'

const join = (...parts: (string | Uint8Array)[]) => Buffer.concat(parts.map((part) => Buffer.from(part)))

function chunksOf(bytes: Buffer, size: number): Buffer[] {
  return Array.from({ length: Math.ceil(bytes.length / size) }, (_, at) => bytes.subarray(at * size, (at + 1) * size))
}

/** Returns the text or the error message of a file, read whole and as streams with chunks of several sizes. */
function outcomesOf(file: Buffer): Promise<string[]> {
  const streamed = [1, 7, 1000].map((size) => buffer(utf8Chunks(Readable.from(chunksOf(file, size)))))
  const whole = (async () => toUtf8(file).text)()
  return Promise.all([whole, ...streamed].map((text) => text.then(String, ({ message }) => `error: ${message}`)))
}

describe('gzip files', () => {
  const text = Array.from({ length: 100 }, (_, line) => `${line * 7919}\n`).join('')
  const member = gzipSync(text)
  const zeros = Buffer.alloc(10)

  it('are read with all of their members, and with padding', async () => {
    for (const outcome of await outcomesOf(join(member, member, zeros))) expect(outcome).to.equal(text + text)
  })

  for (const [what, file, message] of [
    ['truncated', member.subarray(0, -1), /unexpected end of file/],
    ['truncated in a later member', join(member, member.subarray(0, 20)), /unexpected end of file/],
    ['followed by text', join(member, 'more text'), /incorrect header check/],
    ['continued after zeros, as after a crash', join(member, zeros, member), /other data follows/],
  ] as const)
    it(`are rejected when ${what}`, async () => {
      for (const outcome of await outcomesOf(file)) expect(outcome).to.match(message)
    })
})

describe('zstd files', () => {
  const file = readFileSync(new URL('../../../../test/fixtures/input/frames.zst', import.meta.url))
  const texts = ['first\n'.repeat(20), 'second\n', '', `${'x'.repeat(300_000)}\n`, 'third\n'.repeat(100)]

  function framesOf(chunks: readonly Buffer[]): Buffer[] {
    const parser = new ZstdFrames()
    const frames: Uint8Array[][] = [[]]
    for (const { bytes, isLast } of chunks.flatMap((chunk) => [...parser.push(chunk)])) {
      frames.at(-1)?.push(bytes)
      if (isLast) frames.push([])
    }
    parser.end()
    return frames.slice(0, -1).map((parts) => Buffer.concat(parts))
  }

  it('are divided into their frames, wherever the chunks end', () => {
    const frames = framesOf([file])
    expect(frames.map((frame) => String(zstdDecompressSync(frame)))).to.deep.equal(texts)
    for (let size = 1; size < file.length; size++) expect(framesOf(chunksOf(file, size))).to.deep.equal(frames)
    expect(String(unzstd(file))).to.equal(texts.join(''))
  })

  it('are rejected when they end inside a frame, or are followed by other data', () => {
    const accepted = [...file.keys()].filter((length) => {
      try {
        return unzstd(file.subarray(0, length + 1))
      } catch (error) {
        expect(String(error)).to.include('truncated')
        return false
      }
    })
    // The file may end after each of its frames, and after the skippable frame.
    expect(accepted).to.have.length(texts.length + 1)
    expect(() => unzstd(join(file, 'more text'))).to.throw('other data follows')
  })

  it('are read completely or rejected, whole and as streams', async () => {
    for (const outcome of await outcomesOf(file)) expect(outcome).to.include(texts.join(''))
    for (const outcome of await outcomesOf(file.subarray(0, -6))) expect(outcome).to.include('truncated')
  })
})

describe('text with invalid bytes', () => {
  const utf16 = (text: string) => Buffer.from(`\ufeff${text}`, 'utf16le')

  it('is rejected in UTF-16, with its line', async () => {
    for (const file of [utf16('a\nb\nc\ud800d\ne\n'), utf16('a\nb\ncd').subarray(0, -1), utf16('a\n\u0a0a\n\udc00')])
      for (const outcome of await outcomesOf(file)) expect(outcome).to.include('line 3 is not valid utf-16le')
    for (const outcome of await outcomesOf(utf16('a\ufffd😀'))) expect(outcome).to.equal('a\ufffd😀')
  })

  it('is rejected in an encoding that the caller names', async () => {
    for (const error of await errorsOf(Buffer.from('a\n\x82\xa0\x82\n', 'latin1'), 'lines', { encoding: 'shift_jis' }))
      expect(error).to.include('line 2 is not valid shift_jis')
  })
})

describe('binary files', () => {
  const text = 'name,city\nAnn,Rome\n'
  for (const [format, file] of Object.entries({
    'UTF-16 without a byte order mark': Buffer.from(text, 'utf16le'),
    'UTF-32': Buffer.from('fffe0000610000000a000000', 'hex'),
    tar: join('people.csv'.padEnd(512, '\0'), text),
    SQLite: join('SQLite format 3\0', text),
  }))
    it(`are rejected: ${format}`, async () => {
      const errors = [
        ...(await errorsOf(file, 'lines')),
        ...(await errorsOf(file, 'csv')),
        ...(await errorsOf(gzipSync(file), 'csv')),
      ]
      for (const error of errors) expect(error).to.match(/the file is not text.*`encoding: 'utf-16le'`/)
    })

  it('are rejected if their first zero follows a line feed, even by a job that reads only bytes', async () => {
    const [whole] = await errorsOf(Buffer.from('425a0a9cff00e10a11', 'hex'), 'lines')
    expect(whole).to.include('the file is not text')
  })

  it('are not confused with a log in which a crash has left zeros', async () => {
    expect((await readFile('é\n\0\0b\n', 'lines')).texts).to.deep.equal(['é', '\0\0b'])
  })

  it('are not confused with text that starts like them', async () => {
    for (const line of ['ORCID,name', 'ORC', 'PAR1,PAR2', 'PARENT', 'Object', 'ARROW1', 'SEQ'])
      expect((await readFile(`${line}\n1\t2\r\n`, 'lines')).texts).to.deep.equal([line, '1\t2'])
  })
})

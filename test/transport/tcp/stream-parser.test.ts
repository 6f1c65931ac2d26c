/** Tests StreamParser: every chunking of a stream must give the same frames, and a claimed length is never trusted. */
import { expect } from 'chai'
import { ControlWord, StreamParser } from '../../../src/transport/tcp/stream-parser.js'
import { fc } from '../../support/fast-check.js'
import { pattern, sameBytes } from '../support/simulated-nodes.js'

const maxFrameBytes = 1000

function collect(limit = maxFrameBytes): { parser: StreamParser; frames: Buffer[]; words: number[] } {
  const frames: Buffer[] = []
  const words: number[] = []
  const parser = new StreamParser(limit, {
    onFrame: (frame, isBorrowed) => frames.push(isBorrowed ? Buffer.from(frame) : frame),
    onControl: (word) => words.push(word),
  })
  return { parser, frames, words }
}

function encoded(frame: Uint8Array): Buffer {
  const length = Buffer.alloc(4)
  length.writeUInt32BE(frame.length)
  return Buffer.concat([length, frame])
}

function word(value: number): Buffer {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32BE(value)
  return bytes
}

/** Pushes a stream in chunks, each in its own buffer, as a socket would. */
function pushIn(parser: StreamParser, stream: Buffer, sizes: Iterator<number>): void {
  for (let at = 0; at < stream.length;) {
    const size = Math.max(1, sizes.next().value as number)
    parser.push(Buffer.from(stream.subarray(at, at + size)))
    at += size
  }
}

describe('StreamParser', () => {
  it('overwrites only the frames that it has delivered as borrowed', () => {
    const sent = [100, 700, 1, 30, 900, 200, 5].map((length, at) => Buffer.from(pattern(length, at + 1)))
    const stream = Buffer.concat(sent.map(encoded))
    for (const borrows of [() => true, (at: number) => at % 2 === 0])
      for (let size = 1; size < 400; size += 3) {
        const { parser, frames } = collect()
        for (let at = 0; at * size < stream.length; at++) {
          const chunk = Buffer.from(stream.subarray(at * size, (at + 1) * size))
          parser.push(chunk, borrows(at))
          if (borrows(at)) chunk.fill(0)
        }
        expect(frames).to.deep.equal(sent)
      }
  })

  it('hazard E1.6: emits the same frames however the stream is split', async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.oneof(fc.integer({ min: 1, max: maxFrameBytes }), fc.constant('ping' as const)), { maxLength: 30 }),
        fc.iterator(
          fc.oneof(fc.integer({ min: 1, max: 3 }), fc.integer({ min: 1, max: 50 }), fc.integer({ min: 1, max: 5000 })),
          { minLength: Infinity },
        ),
        (items, sizes) => {
          const { parser, frames, words } = collect()
          const sent = items.filter((item) => item !== 'ping').map((size, number) => pattern(size, number))
          let number = 0
          const stream = Buffer.concat(
            items.map((item) => (item === 'ping' ? word(ControlWord.ping) : encoded(sent[number++] as Buffer))),
          )
          pushIn(parser, stream, sizes)
          expect(frames.length).to.equal(sent.length)
          expect(frames.every((frame, at) => sameBytes(frame, sent[at] as Buffer))).to.equal(true)
          expect(words).to.have.length(items.length - sent.length)
          expect(parser.partial).to.equal(false)
        },
      ),
      { numRuns: 1000 },
    )
  })

  it('hazard E1.5: accepts one byte at a time', () => {
    const { parser, frames } = collect()
    for (const byte of Buffer.concat([encoded(pattern(300)), encoded(pattern(1)), encoded(pattern(1000))]))
      parser.push(Buffer.from([byte]))
    expect(frames.map((frame) => frame.length)).to.deep.equal([300, 1, 1000])
    expect(sameBytes(frames[2] as Buffer, pattern(1000))).to.equal(true)
  })

  it('hazard E1.1, E1.2, E1.3: rejects a length that is zero, too large or has the sign bit, and all later input', () => {
    for (const length of [0, maxFrameBytes + 1, 0x7fffffff, 0x80000000, 0xffffffff, 0xffffff00, 0xffffff03])
      for (const cut of [1, 2, 3, 4, 100]) {
        const { parser, frames } = collect()
        const stream = Buffer.concat([encoded(pattern(10)), word(length), encoded(pattern(20))])
        expect(
          () =>
            pushIn(
              parser,
              stream,
              (function* () {
                for (;;) yield cut
              })(),
            ),
          `length ${length}, cut ${cut}`,
        ).to.throw(RangeError)
        parser.push(encoded(pattern(30)))
        expect(frames.map((frame) => frame.length)).to.deep.equal([10])
      }
  })

  it('accepts a frame of exactly the maximum size', () => {
    const { parser, frames } = collect()
    parser.push(encoded(pattern(maxFrameBytes)))
    expect(frames).to.have.length(1)
  })

  it('emits a frame that lies within one chunk without copying it', () => {
    const { parser, frames } = collect()
    const chunk = Buffer.concat([encoded(pattern(10)), encoded(pattern(20))])
    parser.push(chunk)
    expect(frames.map((frame) => frame.buffer === chunk.buffer)).to.deep.equal([true, true])
  })

  it('hazard E1.2: allocates memory for the bytes received, not for the declared length', () => {
    const limit = 512 * 1024 * 1024
    const parsers: StreamParser[] = []
    const before = process.memoryUsage().arrayBuffers
    for (let number = 0; number < 100; number++) {
      const { parser } = collect(limit)
      parser.push(word(limit))
      for (const bytes of [10, 30_000, 70_000]) parser.push(Buffer.alloc(bytes))
      parsers.push(parser)
    }
    expect(process.memoryUsage().arrayBuffers - before).to.be.below(100 * 4 * 100_000)
    expect(parsers.every((parser) => parser.partial)).to.equal(true)
  })

  it('assembles a large frame with a linear amount of copying', () => {
    const frame = pattern(4 * 1024 * 1024)
    const stream = encoded(frame)
    const real = Buffer.prototype.copy
    let copied = 0
    Buffer.prototype.copy = function (...args: Parameters<typeof real>) {
      const bytes = real.apply(this, args)
      copied += bytes
      return bytes
    }
    try {
      for (const size of [1000, 65_536]) {
        copied = 0
        const { parser, frames } = collect(frame.length)
        pushIn(
          parser,
          stream,
          (function* () {
            for (;;) yield size
          })(),
        )
        expect(frames).to.have.length(1)
        expect(sameBytes(frames[0] as Buffer, frame)).to.equal(true)
        expect(copied).to.be.below(3 * frame.length)
      }
    } finally {
      Buffer.prototype.copy = real
    }
  })

  it('propagates an error of the frame handler, and parses nothing more, even from the same chunk', () => {
    let seen = 0
    const parser = new StreamParser(maxFrameBytes, {
      onFrame: () => {
        seen++
        throw new Error('not one of ours')
      },
      onControl: () => {},
    })
    expect(() => parser.push(Buffer.concat([encoded(pattern(5)), encoded(pattern(5))]))).to.throw('not one of ours')
    parser.push(encoded(pattern(5)))
    expect(seen).to.equal(1)
  })
})

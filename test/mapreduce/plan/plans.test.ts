/** Tests how inputs become splits: every record appears exactly once, and the splits are the same on every node. */

import { mkdir, mkdtemp, rm, symlink, utimes, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { prefixEnd } from '../../../src/base/bytes.js'
import { InvalidArgumentError, type QuorateError } from '../../../src/base/errors.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { checkJob, checkKeys } from '../../../src/mapreduce/api/job-options.js'
import { toKv } from '../../../src/mapreduce/api/output.js'
import { noStore } from '../../../src/mapreduce/api/runner-context.js'
import { fromKv, sourceOf } from '../../../src/mapreduce/api/store-input.js'
import { RecordReader } from '../../../src/mapreduce/formats/entries.js'
import { fromFiles } from '../../../src/mapreduce/index.js'
import { fingerprintOf, planFiles as planFilesIn } from '../../../src/mapreduce/plan/plan-files.js'
import { planItems } from '../../../src/mapreduce/plan/plan-items.js'
import { divideRange, planKeys } from '../../../src/mapreduce/plan/plan-keys.js'
import type { InputPlan, PlanOptions, Split } from '../../../src/mapreduce/plan/splits.js'
import { scanRange } from '../../../src/mapreduce/worker/fetch.js'
import { ModelKV } from '../../../src/testing/model-kv.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { seedRange } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import { makeDocuments, toRecords } from '../support/sequential.js'

const { signal } = new AbortController()
const options = (changes: Partial<PlanOptions> = {}): PlanOptions => ({
  splitBytes: 1000,
  maxTasks: 1000,
  records: 'lines',
  signal,
  ...changes,
})

/** Returns the key, offset and text of every record in a split, which is read in chunks of `pieceBytes`. */
async function recordsOf(split: Split, records: 'lines' | 'whole', pieceBytes = 777): Promise<string[]> {
  if (split.kind !== 'held') throw new Error('not held')
  const pieces: Uint8Array[] = []
  for (let at = 0; at < split.length; at += pieceBytes)
    pieces.push(await split.read(at, Math.min(pieceBytes, split.length - at)))
  const all: string[] = []
  await new RecordReader(Buffer.concat(pieces), records).each(({ key, offset, text }) => {
    all.push(`${key}@${offset} ${text}`)
  })
  return all
}

async function allRecords(plan: InputPlan, records: 'lines' | 'whole' = 'lines'): Promise<string[]> {
  return (await Promise.all(plan.splits.map((split) => recordsOf(split, records)))).flat()
}

const codeOf = (task: Promise<unknown>): Promise<string> =>
  task.then(
    () => 'nothing was thrown',
    (error: QuorateError) => error.code,
  )

/** Creates items that are slow to produce, and records how many event loop ticks preceded each one. */
function slowItems<Item>(make: (item: number) => Item): { items: Item[]; ticksBefore: Set<number>; stop: () => void } {
  let ticks = 0
  const count = () => {
    ticks++
    immediate = setImmediate(count)
  }
  let immediate = setImmediate(count)
  const ticksBefore = new Set<number>()
  const items = {
    *[Symbol.iterator]() {
      for (let item = 0; item < 5; item++) {
        ticksBefore.add(ticks)
        for (const untilMs = performance.now() + 10; performance.now() < untilMs;);
        yield make(item)
      }
    },
    some: () => false,
  }
  return { items: items as unknown as Item[], ticksBefore, stop: () => clearImmediate(immediate) }
}

const rejectCyclicKeys = (input: string, output: string) =>
  checkKeys(checkJob({ job: 'sort', input: fromKv({ prefix: input }), output: toKv({ prefix: output }) }), noStore)

describe('planning a large input', () => {
  it('yields to the event loop', async () => {
    const directory = await mkdtemp(join(tmpdir(), 'quorate-plans-'))
    const { items, ticksBefore, stop } = slowItems(() => 'item')
    const plan = await planItems(items, join(directory, 'job'), options({ splitBytes: 1_000_000 }))
    stop()
    expect(ticksBefore.size, 'items between which the event loop ran').to.equal(5)
    await plan.close()
    await rm(directory, { recursive: true })
  })

  it('yields to the event loop while it fingerprints many files', async () => {
    const { items, ticksBefore, stop } = slowItems((item) => ({ path: `${item}`, size: 1, modifiedMs: 1, inode: item }))
    const { digest } = await fingerprintOf(items)
    stop()
    expect(ticksBefore.size, 'files between which the event loop ran').to.equal(5)
    expect(digest).to.deep.equal((await fingerprintOf([...items])).digest)
  })
})

describe('splits of files', () => {
  let directory: string
  let temporary: string
  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-plans-'))
    temporary = await mkdtemp(join(tmpdir(), 'quorate-plans-'))
  })
  afterEach(async () => {
    await rm(directory, { recursive: true })
    await rm(temporary, { recursive: true })
  })
  const planFiles = (paths: string[], output: string | undefined, planOptions: PlanOptions): Promise<InputPlan> =>
    planFilesIn(paths, output, planOptions, { directory: temporary })

  it('§3.5: cover every line once, in order, dividing large files and grouping small ones', async () => {
    const documents = [
      ...makeDocuments(5, 3, 20_000),
      ...makeDocuments(6, 20, 100).map(({ key, text }) => ({ key: `small-${key}`, text })),
    ]
    for (const { key, text } of documents) await writeFile(join(directory, key), text)
    for (const splitBytes of [1, 50, 1000, 7001, 1_000_000]) {
      const plan = await planFiles([directory], undefined, options({ splitBytes, maxTasks: 100_000 }))
      const named = documents
        .map(({ key, text }) => ({ key: join(directory, key), text }))
        .sort((a, b) => (a.key < b.key ? -1 : 1))
      expect(await allRecords(plan)).to.deep.equal(
        toRecords(named, 'lines').map(({ key, offset, text }) => `${key}@${offset} ${text}`),
      )
      if (splitBytes === 1_000_000) expect(plan.splits).to.have.length(2)
      if (splitBytes === 1000) expect(plan.splits.length).to.be.within(50, 100)
    }
  })

  it('share many small files in byte order, even if a directory has thousands', async () => {
    const names = Array.from({ length: 4500 }, (_, number) => `${(number * 7919) % 4500}`)
    for (const name of names) await writeFile(join(directory, name), '')
    const plan = await planFiles([directory], undefined, options({ records: 'whole' }))
    expect(plan.splits.length).to.be.within(16, 20)
    expect((await allRecords(plan, 'whole')).map((record) => record.trim())).to.deep.equal(
      names.sort().map((name) => `${join(directory, name)}@0`),
    )
  })

  it('never divide a file that is read as one record, and include empty files', async () => {
    await writeFile(join(directory, 'large'), 'line\n'.repeat(10_000))
    await writeFile(join(directory, 'empty'), '')
    const plan = await planFiles([directory], undefined, options({ records: 'whole' }))
    expect(await allRecords(plan, 'whole')).to.deep.equal([
      `${join(directory, 'empty')}@0 `,
      `${join(directory, 'large')}@0 ${'line\n'.repeat(10_000)}`,
    ])
  })

  it('include nested directories, in byte order of their paths', async () => {
    await mkdir(join(directory, 'b', 'c'), { recursive: true })
    for (const path of ['b/c/1', 'b/2', 'a', 'é']) await writeFile(join(directory, path), path)
    const plan = await planFiles([directory], undefined, options())
    expect((await allRecords(plan)).map((record) => record.split(' ')[1])).to.deep.equal(['a', 'b/2', 'b/c/1', 'é'])
  })

  it('hazard E1.31: do not follow cyclic links', async () => {
    await mkdir(join(directory, 'inner'))
    await writeFile(join(directory, 'inner', 'file'), 'text')
    await symlink(directory, join(directory, 'inner', 'up'))
    const plan = await planFiles([directory], undefined, options())
    expect(await allRecords(plan)).to.have.length(1)
  })

  it('hazard E1.31: refuse an input inside the output', async () => {
    const output = join(directory, 'out')
    await mkdir(output)
    await writeFile(join(output, 'part-00000'), 'old')
    expect(await codeOf(planFiles([directory], output, options()))).to.equal('CYCLIC_INPUT')
    expect(await codeOf(planFiles([join(output, 'part-00000')], `${directory}/./out/`, options()))).to.equal(
      'CYCLIC_INPUT',
    )
    await symlink(output, join(directory, 'link'))
    expect(await codeOf(planFiles([join(directory, 'link')], output, options()))).to.equal('CYCLIC_INPUT')
    await writeFile(join(directory, 'outer'), 'text')
    expect((await planFiles([join(directory, 'outer')], output, options())).splits).to.have.length(1)
  })

  it('hazard E1.31: refuse to exceed the task limit', async () => {
    await writeFile(join(directory, 'file'), 'line\n'.repeat(100))
    expect(await codeOf(planFiles([directory], undefined, options({ splitBytes: 1, maxTasks: 99 })))).to.equal(
      'TOO_MANY_TASKS',
    )
    expect((await planFiles([directory], undefined, options({ splitBytes: 1, maxTasks: 100 }))).splits).to.have.length(
      100,
    )
  })

  it('report a missing input', async () => {
    expect(await codeOf(planFiles([join(directory, 'nothing')], undefined, options()))).to.equal('INPUT_UNREADABLE')
    expect(() => fromFiles([])).to.throw(InvalidArgumentError)
    expect(() => fromFiles('')).to.throw(InvalidArgumentError)
  })

  it('report an input that changes while the job runs', async () => {
    const path = join(directory, 'file')
    await writeFile(path, 'one line\n')
    const read = async (): Promise<string> => codeOf(allRecords(plan))
    const plan = await planFiles([directory], undefined, options())
    expect(await read()).to.equal('nothing was thrown')
    await utimes(path, 1, 1)
    expect(await read()).to.equal('INPUT_CHANGED')
    await rm(path)
    expect(await read()).to.equal('INPUT_CHANGED')
  })
})

describe('splits of lists', () => {
  it('hold every item once, and can be read again', async () => {
    const directory = await mkdtemp(join(tmpdir(), 'quorate-plans-'))
    async function* items(): AsyncGenerator<string | { key: string; value: string }> {
      for (let number = 0; number < 500; number++)
        yield number % 2 === 0 ? `item ${number}` : { key: `key-${number}`, value: `item ${number}` }
    }
    const plan = await planItems(items(), directory, options({ splitBytes: 300, records: 'whole' }))
    expect(plan.splits.length).to.be.within(20, 60)
    const expected = Array.from(
      { length: 500 },
      (_, number) => `${number % 2 === 0 ? number : `key-${number}`}@0 item ${number}`,
    )
    expect(await allRecords(plan, 'whole')).to.deep.equal(expected)
    expect(await allRecords(plan, 'whole')).to.deep.equal(expected)
    await plan.close()
    await rm(directory, { recursive: true })
  })
})

describe('splits of keys', () => {
  async function makeKv(keys: Iterable<string>): Promise<ModelKV> {
    const kv = new ModelKV({ runtime: systemRuntime })
    for (const key of keys) await kv.put(Buffer.from(key, 'latin1'), `value of ${key}`)
    return kv
  }

  /** Scans all ranges as map tasks would, and returns the keys in order. */
  async function keysOf(kv: ModelKV, plan: InputPlan): Promise<{ keys: string[]; tasks: number }> {
    const waiting = [...plan.splits]
    const keys: string[] = []
    let tasks = 0
    for (let split = waiting.shift(); split !== undefined; split = waiting.shift()) {
      if (split.kind !== 'range') throw new Error('not a range')
      tasks++
      const { bytes, next } = await scanRange({ kv }, { ...split.range, maxBytes: split.maxBytes }, signal)
      if (next !== undefined) waiting.unshift(...(await plan.divide({ from: next, to: split.range.to })))
      await new RecordReader(bytes, 'whole').each(({ keyBytes, text }) => {
        const key = Buffer.from(keyBytes).toString('latin1')
        expect(text).to.equal(Buffer.from(`value of ${key}`).toString('utf8'))
        keys.push(key)
      })
    }
    return { keys, tasks }
  }

  const shapes: [string, (random: SeededRandom) => string[]][] = [
    ['none', () => []],
    ['one', () => ['doc/a']],
    [
      'paths',
      (random) =>
        Array.from(
          { length: 700 },
          () =>
            `doc/node_modules/${'abcdefgh'[Math.floor(random.next() * 8)]}${Math.floor(random.next() * 50)}/lib/${Math.floor(random.next() * 9)}`,
        ),
    ],
    ['prefixes of each other', () => Array.from({ length: 60 }, (_, length) => `doc/${'a'.repeat(length)}`)],
    [
      'one long common prefix',
      () => Array.from({ length: 300 }, (_, number) => `doc/${'x'.repeat(200)}${String(number).padStart(5, '0')}`),
    ],
    [
      'random bytes',
      (random) =>
        Array.from(
          { length: 500 },
          () =>
            `doc/${String.fromCharCode(...Array.from({ length: 1 + Math.floor(random.next() * 4) }, () => Math.floor(random.next() * 256)))}`,
        ),
    ],
    ['bytes of 255', () => ['doc/\xff', 'doc/\xff\xff', 'doc/\xff\xff\xff', 'doc/\xfe\xff', 'doc/']],
  ]
  for (const [what, make] of shapes) {
    it(`cover every key with the prefix once, in order, and no other: ${what}`, async () => {
      for (const seed of seedRange(sized(1, 5))) {
        const keys = [...new Set(make(new SeededRandom(seed, what)))]
        const kv = await makeKv([...keys, 'doc', 'dob/z', 'doc0', 'dod', 'a', '\xff\xff'])
        for (const splitBytes of [1, 500, 1_000_000]) {
          const found = await keysOf(
            kv,
            await planKeys(kv, [sourceOf({ prefix: 'doc/' })], { ...options({ splitBytes }), runtime: systemRuntime }),
          )
          expect(found.keys, `seed ${seed}`).to.deep.equal([...keys].sort())
          if (what === 'paths' && splitBytes === 1_000_000) expect(found.tasks).to.equal(1)
        }
      }
    })
  }

  it('are between 8 and 60 for a range that is not small', async () => {
    const kv = await makeKv(Array.from({ length: 2000 }, (_, at) => `doc/${at % 7}/${at}/${'x'.repeat(300)}`))
    const settings = { ...options({ splitBytes: 8_000_000 }), runtime: systemRuntime }
    expect((await planKeys(kv, [sourceOf({ prefix: 'doc/' })], settings)).splits.length).to.be.within(8, 60)
  })

  it('can cover the whole store', async () => {
    const kv = await makeKv(['a', 'b\xff', '\xff\xff', '\x00'])
    const found = await keysOf(
      kv,
      await planKeys(kv, [sourceOf({ prefix: '' })], { ...options(), runtime: systemRuntime }),
    )
    expect(found.keys).to.deep.equal(['\x00', 'a', 'b\xff', '\xff\xff'])
  })

  it('are disjoint, in order, and cover the range exactly', async () => {
    const kv = await makeKv(Array.from({ length: 1000 }, (_, number) => `k${number * 7919}`))
    const range = { from: Buffer.from('k2'), to: Buffer.from('k7') }
    const ranges = await divideRange(kv, range, 20, signal)
    expect(ranges.length).to.be.within(15, 25)
    expect(ranges[0]?.from).to.deep.equal(range.from)
    expect(ranges.at(-1)?.to).to.deep.equal(range.to)
    for (const [number, { to }] of ranges.slice(0, -1).entries()) expect(ranges[number + 1]?.from).to.deep.equal(to)
  })

  it('divide the keys after one that is their prefix, and ignore those beyond the range', async () => {
    const kv = await makeKv(['a', 'ab', 'ac1', 'ac2', 'ac9'])
    const ranges = await divideRange(kv, { from: Buffer.from('a'), to: Buffer.from('ac5') }, 20, signal)
    expect(ranges.map(({ from }) => Buffer.from(from).toString())).to.deep.equal(['a', 'ab', 'ac', 'ac2'])
  })

  it('compute the upper bound of a prefix without modifying the prefix', () => {
    const prefix = Buffer.from('docs/')
    expect(prefixEnd(prefix)).to.deep.equal(Uint8Array.from(Buffer.from('docs0')))
    expect(prefix.toString()).to.equal('docs/')
    expect(prefixEnd(Buffer.from([1, 0xff, 0xff]))).to.deep.equal(Uint8Array.of(2))
    expect(prefixEnd(Buffer.from([0xff]))).to.equal(undefined)
    expect(prefixEnd(Buffer.alloc(0))).to.equal(undefined)
  })

  it('hazard E1.31: refuse overlapping input and output prefixes', () => {
    for (const [input, output] of [
      ['doc/', 'doc/'],
      ['doc/', 'doc/out/'],
      ['doc/in/', 'doc/'],
      ['', 'out/'],
    ] as const) {
      expect(() => rejectCyclicKeys(input, output)).to.throw(InvalidArgumentError)
    }
    rejectCyclicKeys('doc/', 'out/')
  })
})

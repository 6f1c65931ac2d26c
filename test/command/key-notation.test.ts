/** Tests that the commands print every key differently, and take each printed key back. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromLatin1 } from '../../src/base/bytes.js'
import { InvalidArgumentError } from '../../src/base/errors.js'
import { runCommand } from '../../src/command/command.js'
import { commands } from '../../src/command/commands.js'
import { formatKey, parseKey } from '../../src/command/key-notation.js'
import { type KeyPart, openLocal, type Store } from '../../src/index.js'
import { encodeParts } from '../../src/view/key-parts.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { fc } from '../support/fast-check.js'
import { newSeed } from '../support/seed.js'
import { inProcess } from './in-process.js'
import { shell } from './support.js'
import { withNode } from './with-node.js'

const keyOf = (prefix: string, parts: readonly KeyPart[]) =>
  Buffer.concat([Buffer.from(prefix), fromLatin1(encodeParts(parts))])

const fragments = [...'"\\[]/:,&\'!{|} \t\n\0\x1b\x7f\x9b\u202e\ufeff\ufffdé😀a1n', '\\x41', '\\u0041', '/[', '["a"]']
const text = fc.oneof(fc.string({ unit: fc.constantFrom(...fragments) }), fc.string({ unit: 'binary' }))
const part = fc.oneof(
  text,
  fc.double({ noNaN: true }),
  fc.integer(),
  fc.bigInt(),
  fc.boolean(),
  fc.date({ noInvalidDate: true }),
  fc.uint8Array(),
)
const parts = fc.array(part, { minLength: 1, maxLength: 4 })
const piece = fc.oneof(
  text.map((each) => Buffer.from(each)),
  fc.uint8Array().map((each) => Buffer.from(each)),
  fc.tuple(text, parts).map(([prefix, each]) => keyOf(prefix, each)),
  fc.tuple(text, parts).map(([prefix, each]) => keyOf(`${prefix}/`, each)),
)
const joined = fc.array(piece, { minLength: 1, maxLength: 3 }).map((each) => Buffer.concat(each))
/** Includes the keys whose text is the printed form of another key. */
const anyKey = fc.oneof(
  piece,
  joined,
  piece.map((each) => Buffer.from(formatKey(each))),
)

describe('the notation of keys', () => {
  it('names exactly the printed key, without a character that controls a terminal', () =>
    fc.assert(
      fc.property(anyKey, (key) => {
        const printed = formatKey(key)
        expect(printed).to.not.match(/[\p{Cc}\p{Cs}\u202e]/u)
        expect(parseKey(printed).toString('hex'), printed).to.equal(key.toString('hex'))
      }),
      { numRuns: 10_000 },
    ))

  it("shows the parts after the view's prefix", () =>
    fc.assert(
      fc.property(fc.constantFrom('orders/', 'a:', "{ö}/it's!/"), text, parts, (prefix, first, others) => {
        expect(formatKey(keyOf(prefix, [first, ...others]))).to.match(new RegExp(`^${RegExp.escape(prefix)}\\["`))
      }),
      { numRuns: 1000 },
    ))

  it('prints each kind of key as the manual says', () => {
    const all = ['a"\n', -1.5, 1e21, -Infinity, 10n, true, new Date(0), Uint8Array.of(0, 255)]
    const printed: [Buffer | string, string][] = [
      [keyOf('o/', all), 'o/["a\\"\\n",-1.5,1e+21,-Infinity,10n,true,1970-01-01T00:00:00.000Z,0x00ff]'],
      [keyOf('orders-', [1]), '"orders-"[1]'],
      [keyOf('', ['{a|']), '""["{a|"]'],
      [keyOf('R&D/', [false, 1]), 'R&D/[false,1]'],
      [keyOf('a&', [1]), '"a"[false,1]'],
      [keyOf('wow!1234567/', [1]), 'wow!1234567/[1]'],
      ['o/["a"]', '"o/[\\"a\\"]"'],
      ["é\tusers'", '"é\\tusers\'"'],
      [Buffer.from('61c3a9ffe0', 'hex'), '"aé\\xff\\xe0"'],
    ]
    for (const plain of ['users/ada', 'tags[0]', '["a",1]', 'C:\\x41', 'a "b" é', "flags/'", 'hi!12345678'])
      printed.push([plain, plain])
    expect(printed.map(([key]) => formatKey(Buffer.from(key)))).to.deep.equal(printed.map(([, each]) => each))
  })

  it('accepts what a person types', () => {
    const typed = parseKey('"o/"[ "a, b]" , 1.0e3, -0, 0xFF, 2027-01-31, 2027-01-31T08:00:00Z ]')
    const dates = [new Date(Date.UTC(2027, 0, 31)), new Date(Date.UTC(2027, 0, 31, 8))]
    expect(typed).to.deep.equal(keyOf('o/', ['a, b]', 1000, 0, Uint8Array.of(255), ...dates]))
  })

  it('refuses what it would have to guess', () => {
    const lists = ['ada', "'a'", '', '1,', ',1', '1 2', '"a""b"', '010', '1.5n', '0xf', 'NaN', 'null', '[1]', '1],[2']
    lists.push('"\\ud800"', '"\\xff"', '2027-02-30', '2027-01-31T08:00:00', `${1n << 2040n}n`)
    const others = ['o/[1', 'o/[1]x', 'o/[1]\n', '"o', '"o"x', '"o"x1]', '"\\xf"', '"\\q"', '"\\ud800"']
    for (const each of [...lists.map((list) => `o/[${list}]`), ...others])
      expect(() => parseKey(each), each).to.throw(InvalidArgumentError)
  })
})

async function withStore(fill: (kv: Store) => Promise<unknown>, test: (run: Run, directory: string) => Promise<void>) {
  await withTempDirectory(async (directory) => {
    const store = await openLocal({ location: join(directory, 'data') })
    await fill(store.kv).finally(() => store.close())
    await test((command, ...words) => inProcess(directory, [command, '--local', 'data', ...words]), directory)
  })
}
type Run = (command: string, ...words: string[]) => ReturnType<typeof inProcess>
const linesOf = ({ out }: { readonly out: string }) => out.split('\n').slice(0, -1)

describe('the commands for keys', () => {
  it('get and delete exactly the key of each line that scan prints', async () => {
    const seed = newSeed()
    const sample = (await fc.sample(anyKey, { seed, numRuns: 25 })).filter(({ length }) => length > 0)
    const keys = new Map(sample.map((key) => [key.toString('hex'), key]))
    return withStore(
      (kv) => Promise.all([...keys].map(([hex, key]) => kv.put(key, hex))),
      async (run) => {
        const lines = linesOf(await run('scan')).map((line) => line.split('\t'))
        expect(
          lines.map(([, hex]) => hex),
          `SEED=${seed}`,
        ).to.have.members([...keys.keys()])
        for (const [key, hex] of lines) {
          expect(await run('get', '--parts', '--', key!), `SEED=${seed}`).to.include({ out: `${hex}\n` })
          expect(await run('delete', '--parts', '--', key!), `SEED=${seed}`).to.include({ out: 'deleted\n' })
        }
        expect(await run('scan')).to.deep.equal({ code: 0, out: '', error: '' })
      },
    )
  })

  const fillOrders = async (kv: Store) => {
    const orders = kv.view('orders/', 'text').withKeyParts()
    for (const key of [['ada'], ['ada', 10], ['ada', 9], ['ada\0', 1], ['adam', 1]] as const)
      await orders.put(key, 'parts')
  }

  it('take an argument as text unless --parts is given', () =>
    withStore(fillOrders, async (run) => {
      const key = 'orders/["ada",10]'
      for (const [command, code] of [
        ['get', 1],
        ['delete', 1],
        ['scan', 0],
      ] as const) {
        const ending = await run(command, key)
        expect(ending).to.include({ code, out: '' })
        expect(ending.error).to.include('add --parts')
      }
      const refused = await run('put', key, 'text')
      const asText = '"orders/[\\"ada\\",10]"'
      expect([refused.code, refused.error.includes(`pass '${asText}'`)], refused.error).to.deep.equal([2, true])
      expect((await run('put', 'pages/[id]', 'not parts')).code).to.equal(0)
      await run('put', asText, 'text', '--parts')
      expect(await run('scan', key)).to.deep.equal({ code: 0, out: '"orders/[\\"ada\\",10]"\ttext\n', error: '' })
      expect([(await run('get', key)).out, (await run('get', key, '--parts')).out]).to.deep.equal(['text\n', 'parts\n'])
      expect(await run('get', 'orders/["eve"]', '--parts')).to.deep.equal({ code: 1, out: '', error: '' })
    }))

  it('name a key in an error as they take it', () =>
    withStore(fillOrders, async (run) => {
      const { error } = await run('put', 'orders/["ada",10]', 'x', '--parts', '--if-version', '9')
      expect((await run('get', /the key (".*") has/.exec(error)![1]!, '--parts')).out).to.equal('parts\n')
    }))

  it('scan whole leading parts, and write keys that a view reads', () =>
    withStore(fillOrders, async (run, directory) => {
      const ada = ['orders/["ada"]', 'orders/["ada",9]', 'orders/["ada",10]']
      expect(linesOf(await run('scan', 'orders/["ada"]', '--parts', '--keys'))).to.deep.equal(ada)
      expect(linesOf(await run('scan', 'orders/[]', '--parts'))).to.have.length(5)
      const script = `quorate put --parts 'orders/["eve",2027-01-31]' new --local data; quorate put --parts orders/["eve"] x --local data`
      const { code, error } = await shell(directory, script)
      expect([code, error.includes('single quotes')], error).to.deep.equal([2, true])
      await using store = await openLocal({ location: join(directory, 'data') })
      const entries = await Array.fromAsync(
        store.kv
          .view('orders/', 'text')
          .withKeyParts()
          .scan({ gt: ['adam'] }),
      )
      expect(entries.map(({ key, value }) => [key, value])).to.deep.equal([[['eve', new Date('2027-01-31')], 'new']])
    }))

  it('add the printed key to JSON, which import still accepts', () =>
    withStore(
      (kv) => Promise.all([fillOrders(kv), kv.put('plain', '')]),
      async (run, directory) => {
        const scanned = await run('scan', '--json')
        const entries = linesOf(scanned).map((line) => JSON.parse(line))
        const printed = linesOf(await run('scan', '--keys'))
        expect(entries.map(({ printedKey }) => printedKey)).to.deep.equal([...printed.slice(0, -1), undefined])
        await writeFile(join(directory, 'keys.jsonl'), scanned.out)
        await inProcess(directory, ['import', 'keys.jsonl', '--local', 'copy'])
        expect(linesOf(await inProcess(directory, ['scan', '--keys', '--local', 'copy']))).to.deep.equal(printed)
      },
    ))

  it('watch whole leading parts', () =>
    withNode(async (node, address) => {
      const orders = node.kv.view('orders/', 'text').withKeyParts()
      const lines: string[] = []
      let hasEnded = false
      const out = (line: string) => {
        if (lines.push(line) === 2) throw new Error('The reader has gone')
      }
      const words = ['watch', 'orders/["ada"]', '--parts', '--seeds', address]
      const ended = runCommand(commands, words, { out, error() {} }).finally(() => (hasEnded = true))
      await until(async () => {
        for (const name of ['ada\0', 'ada']) await orders.put([name, 1], 'tea')
        return hasEnded
      })
      await ended
      expect(lines).to.deep.equal(Array(2).fill('put\torders/["ada",1]\ttea'))
    }))
})

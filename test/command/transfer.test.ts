/** Tests `export`, `import` and the other commands that share their cluster, as child processes. */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { parseEntry } from '../../src/command/transfer/entry-lines.js'
import { type KV, type Node, openLocal } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { endOf } from '../support/child.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { inProcess } from './in-process.js'
import { onTerminal, shell, start } from './support.js'

const linesOf = (text: string) => text.split('\n').flatMap((line) => (line === '' ? [] : [JSON.parse(line)]))
const toLines = (entries: readonly object[]) => entries.map((entry) => `${JSON.stringify(entry)}\n`).join('')
const codeOf = (call: Promise<unknown>) => call.then(JSON.stringify, ({ code }) => code)

async function contentsOf(kv: KV, prefix: string): Promise<Record<string, string>> {
  const contents: Record<string, string> = {}
  for await (const { key, value } of kv.scan({ prefix }))
    contents[Buffer.from(key).toString('latin1')] = Buffer.from(value).toString('latin1')
  return contents
}

describe('the commands for a cluster', () => {
  let cluster: TestCluster
  let node: Node
  let seeds: string
  /** Runs a script with QUORATE_SEEDS set. */
  const withSeeds = (directory: string, script: string) => shell(directory, `export QUORATE_SEEDS=${seeds}; ${script}`)
  const ask = (directory: string, line: string) => inProcess(directory, line.split(' '), { QUORATE_SEEDS: seeds })
  const test = (title: string, run: (directory: string) => Promise<void>) => it(title, () => withTempDirectory(run))

  before(async () => {
    cluster = await TestCluster.open(3, { bootstrap: { groups: 3 } })
    node = cluster.nodes.get('n1')!
    seeds = cluster.addresses.join()
    await node.ready()
  })
  after(() => cluster.close())

  test('`queues` and `failed` list jobs, and an export includes the jobs without their claims', async (directory) => {
    const queue = new Queue<string>(node.kv, 'mails\u001b[2J', { maxAttempts: 1 })
    await queue.add('fails', { id: 'first', priority: -2 })
    await queue.add('hangs', { priority: -1 })
    await Promise.all([queue.add('waits'), queue.add('later', { delayMs: 600_000 })])
    const worker = queue.work(({ data }) =>
      data === 'fails' ? Promise.reject(new Error('a\tb')) : new Promise(() => {}),
    )
    await until(async () => (await queue.counts()).failed === 1)
    await until(async () => (await queue.counts()).running === 1)
    const failures = 'failed mails\u001b[2J'
    const endings = await Promise.all([
      ...['queues', failures, `${failures} --json`].map((line) => ask(directory, line)),
      withSeeds(directory, 'quorate export - --prefix queues/'),
    ])
    const [listed, failed, json, exported] = endings.map(({ out }) => out)
    expect(listed).to.match(
      /^mails\\u001b\[2J: 1 waiting \(the oldest for \d+ s\), 1 delayed, 1 running \(the oldest for \d+ s\), 1 failed\n$/,
    )
    expect(failed).to.match(/^first\t20\S+Z\t1\ta\\u0009b\n$/)
    expect(JSON.parse(json!)).to.include({ id: 'first', data: 'fails', error: 'a\tb' })
    expect(linesOf(exported!).map(({ key }) => key.split('/')[2])).to.have.members([
      'failed',
      'jobs',
      'jobs',
      'status',
      'status',
      'ready',
    ])
    expect(await node.monitor.lastBackupAtMs!(), 'an export is no backup').to.equal(undefined)
    await worker.close({ timeoutMs: 0 })
    await node.kv.clear({ prefix: 'queues/' })
  })

  test('export and import keep every byte and TTL, and leave out what belongs to one store', async (directory) => {
    const { kv } = node
    await kv.put('a/text', '\ufeffgrüße\r\n"\u2028')
    await kv.put('a/empty', '')
    await kv.put('a/looks encoded', '{"base64":"/w=="}')
    await kv.put(Buffer.from('a/\xff\0', 'latin1'), randomBytes(1024 * 1024))
    await kv.put('a/expires', 'soon', { ttlMs: 3_600_000 })
    const expected = await contentsOf(kv, 'a/')
    await kv.put('b/other', '')
    await using lease = kv.lease({ ttlMs: 600_000 })
    await kv.put('a/leased', '', { lease })
    await kv.put('quorate/fence/resource', '7')

    const { code, out, error } = await withSeeds(
      directory,
      'quorate export all.jsonl && quorate export - --prefix a/ | gzip | quorate import - --local copy',
    )
    expect(code, error).to.equal(0)
    expect(out).to.match(/^all.jsonl: \d+ keys exported\nstandard input: 5 keys imported\n$/)
    expect(error).to.include('quorate export: omitted 1 key attached to a lease\n')
    const all = await readFile(join(directory, 'all.jsonl'), 'utf8')
    expect(linesOf(all)).to.deep.include({ key: 'b/other', value: '' })
    expect(all).to.include('grüße').and.not.include('"quorate/')
    await using copy = await openLocal({ location: join(directory, 'copy') })
    expect(await contentsOf(copy.kv, '')).to.deep.equal(expected)
    expect(await copy.kv.ttlMs('a/expires')).to.be.within(3_000_000, 3_600_000)
    expect(await copy.kv.ttlMs('a/text')).to.equal(Number.POSITIVE_INFINITY)
    expect(await readdir(directory)).to.have.members(['all.jsonl', 'copy'])
  })

  test('an export is one point in time while transactions span the groups', async (directory) => {
    const accounts = 24
    await Promise.all(Array.from({ length: accounts }, (_, at) => node.kv.put(`bank/${at}`, '0')))
    let isRunning = true
    const transfers = Array.from({ length: accounts / 2 }, async (_, at) => {
      for (let amount = 1; isRunning; amount++)
        await node.kv.transaction((tx) => {
          tx.put(`bank/${at}`, `${amount}`)
          tx.put(`bank/${at + accounts / 2}`, `${-amount}`)
        })
    })
    const { out, error } = await withSeeds(directory, 'quorate export - --prefix bank/')
    isRunning = false
    await Promise.all(transfers)
    const balances = linesOf(out).map(({ value }) => Number(value))
    expect(balances, error).to.have.length(accounts)
    expect(Math.max(...balances)).to.be.above(0)
    expect(balances.reduce((sum, balance) => sum + balance)).to.equal(0)
  })

  test('an import never leaves an index silently incomplete', async (directory) => {
    const users = node.kv.view<{ email: string }>('users/').withUniqueIndex('email', ({ email }) => email)
    const others = node.kv.view<{ email: string }>('others/').withUniqueIndex('email', ({ email }) => email)
    await Promise.all([users.put('ada', { email: 'a@x' }), others.put('eve', { email: 'e@x' })])
    await writeFile(join(directory, 'users.csv'), 'id,email\nbob,b@x\n')
    const command = 'import users.csv --key id --prefix users/'

    const [refused, exported] = await Promise.all([
      ask(directory, command),
      withSeeds(directory, 'quorate export - --prefix users/a'),
    ])
    expect(refused.code).to.equal(2)
    expect(refused.error).to.include('the view "users/", whose indexes an import cannot update: pass --reset-indexes')
    expect(await users.get('bob')).to.equal(undefined)
    expect(linesOf(exported.out)).to.deep.equal([{ key: 'users/ada', value: '{"email":"a@x"}' }])
    expect(exported.error).to.match(/^quorate export: omitted the indexes of the view "users\/": [^\n]+\n$/)

    expect((await ask(directory, `${command} --reset-indexes`)).error).to.include('until buildIndexes()')
    expect(await codeOf(users.indexes.email.get('b@x'))).to.equal('INDEX_NOT_READY')
    expect(await others.indexes.email.get('e@x')).to.include({ key: 'eve' })
    await users.buildIndexes()
    expect(await users.indexes.email.get('b@x')).to.include({ key: 'bob' })
  })

  test('an interrupted import can be repeated, and a build of indexes during it does not count', async (directory) => {
    const rows = 20_000
    const view = node.kv.view<number>('rows/first/').withIndex('value', (value) => value)
    await view.put('old', 0)
    const entries = Array.from({ length: rows }, (_, at) => ({ key: `rows/more/${at}`, value: `${at}` }))
    await writeFile(join(directory, 'rows'), toLines([...entries, { key: 'rows/first/new', value: '1' }]))
    /** Starts the import, and stops its process once it has written its first key. */
    const startAndStop = async () => {
      const watch = node.kv.watch({ key: 'rows/first/new' })
      await watch.ready
      const child = start(directory, 'import', 'rows', '--reset-indexes', '--seeds', seeds)
      const ending = endOf(child)
      for await (const _ of watch) break
      child.kill('SIGSTOP')
      return { child, ending }
    }

    const first = await startAndStop()
    first.child.kill('SIGINT')
    first.child.kill('SIGCONT')
    const incomplete = 'quorate import: the import is incomplete, and some keys may have been written: run it again\n'
    expect(await first.ending).to.deep.equal({ code: 'SIGINT', out: '', error: incomplete })
    expect(await codeOf(view.indexes.value.count())).to.equal('INDEX_NOT_READY')
    expect(await readdir(directory)).to.deep.equal(['rows'])

    const second = await startAndStop()
    await view.buildIndexes().finally(() => second.child.kill('SIGCONT'))
    expect(await second.ending).to.include({ code: 0, out: `rows: ${rows + 1} keys imported\n` })
    expect(await codeOf(view.indexes.value.count())).to.equal('INDEX_NOT_READY')
    const expected = Object.fromEntries(entries.map(({ key, value }) => [key, value]))
    expect(await contentsOf(node.kv, 'rows/more/')).to.deep.equal(expected)
  })

  test('an import fails if the cluster refuses its last write', async (directory) => {
    await writeFile(join(directory, 'large'), toLines([{ key: 'large', value: 'v'.repeat(1_500_000) }]))
    const { code, out, error } = await ask(directory, 'import large --max-value-bytes 2000000')
    expect({ code, out }, error).to.deep.equal({ code: 1, out: '' })
    expect(error).to.include('the import is incomplete').and.include('exceeds the limit')
  })

  test('put reads standard input, scan goes backwards, and run reads keys', async (directory) => {
    const bytes = Buffer.from([0xff, 0, 13, 10])
    await writeFile(join(directory, 'bytes'), bytes)
    await writeFile(join(directory, 'words'), 'one one')
    await Promise.all(['Oslo', 'Rome', 'Oslo'].map((city, at) => node.kv.put(`c/${at}`, JSON.stringify({ city }))))
    const endings = await Promise.all(
      [
        'quorate put bytes - <bytes',
        'quorate scan c/ --reverse --keys --limit 2',
        'quorate run count-by city --prefix c/',
        // The variable neither overrides --local, nor sends a job over files to a cluster.
        `export QUORATE_SEEDS=invalid; printf 'id,city\\n1,Bern' | quorate import - --key id --local data >/dev/null
         quorate run count-by city --prefix '' --local data`,
        'QUORATE_SEEDS=invalid quorate run word-count words',
        'QUORATE_SEEDS=invalid quorate status',
        'quorate put endless - </dev/zero',
      ].map((script) => withSeeds(directory, script)),
    )
    expect(endings.map(({ code, out }) => [code, out])).to.deep.equal([
      ...['version 1\n', 'c/2\nc/1\n', 'Oslo\t2\nRome\t1\n', 'Bern\t1\n', 'one\t2\n'].map((out) => [0, out]),
      [2, ''],
      [2, ''],
    ])
    expect(endings[5]!.error).to.include('Expected QUORATE_SEEDS to be addresses')
    expect(endings[6]!.error).to.include('VALUE_TOO_LARGE')
    expect(Buffer.from((await node.kv.get('bytes'))!.value)).to.deep.equal(bytes)
  })

  test('locks lists holders and waiters', async (directory) => {
    const held = await node.locks.acquire('report\u001b', { label: 'first' })
    await using _other = await node.locks.acquire('other')
    const waiting = cluster.nodes.get('n2')!.locks.acquire('report\u001b', { label: 'second' })
    await until(async () => (await node.locks.inspect('report\u001b')).waiters.length === 1)
    const [text, json] = await Promise.all([ask(directory, 'locks rep'), ask(directory, 'locks --json')])
    await held.release()
    await (await waiting).release()
    expect(text.out).to.match(/^report\\u001b\n {2}holder: first .+, token \d+, .+\n {2}waiter: second .+\n$/)
    const [other, report] = linesOf(json.out)
    expect(other).to.deep.include({ name: 'other', waiters: [] })
    expect(report.holders[0]).to.include({ label: 'first', token: `${held.token}`, process: process.pid })
    expect(report.waiters[0]).to.include({ label: 'second', mode: 'exclusive' })
  })

  test('drain empties a node, and no other is safe to stop until undrain gives it replicas again', async (directory) => {
    const drained = cluster.nodes.get('n3')!
    expect(await ask(directory, 'drain n3')).to.include({ code: 0, error: '' })
    await until(() => drained.status().groups.length === 0)
    const refused = await ask(directory, 'safe-to-stop n2')
    expect(refused).to.include({ code: 1, error: '' })
    expect(refused.out).to.match(/^it is not safe to stop node n2\n.*there are only 2 replicas\n$/)
    expect(await ask(directory, 'undrain n3')).to.include({ code: 0, error: '' })
    await until(() => drained.status().groups.length > 0)
    const allowed = await withSeeds(directory, 'quorate safe-to-stop n2 --wait')
    expect(allowed).to.include({ code: 0, out: 'it is safe to stop node n2\n' })
  })
})

describe('quorate export', () => {
  it('leaves nothing that looks complete when it is interrupted', () =>
    withTempDirectory(async (directory) => {
      const store = await openLocal({ location: join(directory, 'data') })
      await Promise.all(Array.from({ length: 40 }, (_, at) => store.kv.put(`${at}`, 'v'.repeat(100_000))))
      await store.close()
      await writeFile(join(directory, 'nightly'), 'earlier')
      const failed = await shell(directory, 'ulimit -f 2000; quorate export nightly --local data')
      expect(failed.error).to.match(/^quorate export: EFBIG[^\n]+\n$/)
      expect(await readFile(join(directory, 'nightly'), 'utf8')).to.equal('earlier')
      expect(await readdir(directory)).to.have.members(['data', 'nightly'])

      const child = start(directory, 'export', '-', '--local', 'data')
      await once(child.stdout, 'readable')
      child.kill('SIGINT')
      const { code, out } = await endOf(child)
      expect(code).to.equal('SIGINT')
      expect(() => linesOf(out)).to.throw(SyntaxError)
    }))
})

describe('quorate import', () => {
  it('reads CSV as spreadsheets save it, and shows progress on a terminal', () =>
    withTempDirectory(async (directory) => {
      const text = '\ufeffCustomers\r\n\r\nid;name\r\n1;old\r\n2;"Zoë;\r\nB"\r\n1;new'
      await writeFile(join(directory, 'in.csv.gz'), gzipSync(Buffer.from(text, 'utf16le')))
      const shown = await onTerminal(
        directory,
        'quorate import in.csv.gz --key ID --prefix c/ --keep-last --local data',
      )
      expect(shown).to.include('skipped 1 record whose key occurs again').and.include('2 of 2 keys imported')
      await using store = await openLocal({ location: join(directory, 'data') })
      const rows = await store.kv.view('c/').getMany(['1', '2'])
      expect(rows.map((row) => row?.value)).to.deep.equal([
        { id: '1', name: 'new' },
        { id: '2', name: 'Zoë;\r\nB' },
      ])
    }))

  it('names the file and line of a bad record, and writes nothing', () =>
    withTempDirectory(async (directory) => {
      const good = '{"key":"a","value":""}\n'
      // This is longer than the pieces in which a file is read.
      const long = `id,text\n${Array.from({ length: 3000 }, (_, at) => `${at},${'x'.repeat(1000)}\n`).join('')}`
      const cases: [content: string | Buffer, options: string, error: RegExp][] = [
        [`${long}1500,again\n`, '--key id', /:3002: .+ the key "1500" is already in \d:1502: /],
        ['id,name\n1,a\n,b\n', '--key id', /:3: .+ the key column "id" is empty/],
        ['id,name\n1,a\n', '--key nr', /:2: .+ no column "nr" for --key; the columns are: id, name/],
        ['id,n\n1,2\nTotal,2\n', '--key id', /:3: .+ a total .+ --keep-rows totals/],
        [`${good}\n{"key":"b","value":""`, '', /:3: .+ not valid JSON/],
        [`${good}{"key":"quorate/job/x","value":""}`, '', /:2: .+ reserved/],
        [`${good}{"key":"b","value":"123"}`, '--max-value-bytes 2', /:2: .+ has 3 bytes, but the limit is 2/],
        [Buffer.from(`${good}{"key":"\xe9","value":""}`, 'latin1'), '', /:2: .+ --encoding windows-1252/],
        [good, '--prefix a/', /--prefix applies only to CSV/],
      ]
      await Promise.all(
        cases.map(async ([content, options, expected], at) => {
          await writeFile(join(directory, `${at}`), content)
          const { code, error } = await inProcess(directory, `import ${at} --local data ${options}`.trim().split(' '))
          expect(error).to.match(expected)
          expect(code).to.equal(2)
        }),
      )
      expect(await readdir(directory)).to.have.length(cases.length)
    }))

  it('skips a row of quoted empty cells', () =>
    withTempDirectory(async (directory) => {
      await writeFile(join(directory, 'rows'), '"id","name"\n"1","a"\n"",""\n')
      const { out, error } = await inProcess(directory, 'import rows --key id --local data'.split(' '))
      expect(out).to.include('1 key imported')
      expect(error).to.equal('')
    }))

  it('refuses a line that it could store only by guessing', () => {
    const refusals = {
      '[{"key":"a","value":""}]': 'expected one object',
      '{"key":"a"}': '"value" is missing',
      '{"key":"a","value":{"name":"Ada"}}': 'to be a string or',
      '{"key":"a","value":{"base64":"/w==","name":"Ada"}}': 'to be a string or',
      '{"key":"a","value":{"base64":"no base64"}}': 'not valid, padded base64',
      '{"key":"\\ud800","value":""}': 'lone surrogate',
      '{"key":"a","value":"","ttl":5}': 'unknown field "ttl"',
      '{"key":"a","value":"","ttlMs":0}': 'expected "ttlMs"',
    }
    for (const [line, message] of Object.entries(refusals)) expect(() => parseEntry(line), line).to.throw(message)
  })
})

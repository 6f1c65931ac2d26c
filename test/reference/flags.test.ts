import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { fromKv, openLocal, toArray, verifyBackup } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { main, shell } from '../command/support.js'
import { readParts } from '../mapreduce/support/cluster.js'
import { endOf, spawnChild, watchOutput } from '../support/child.js'
import { openSite, type Site } from './support/command-site.js'
import { readSections } from './support/pages.js'
import { newName } from './support/trial.js'

type Case = readonly [line: string, printed: RegExp]

/** The largest integer that a flag accepts. It is far beyond the range of a timer. */
const largest = '999999999999'
const timeout = `--timeout-ms ${largest}`
const cluster = `--seeds SEED --transport tcp.mjs ${timeout}`
const dialect =
  "--encoding windows-1252 --separator | --header-line 2 --columns x,y --quote ' --escape \\ --comment % --extra-cells ignore --keep-rows short,totals"
const onBoth = (line: string, printed: RegExp): Case[] => [
  [`${line} ${cluster}`, printed],
  [`${line} --local local ${timeout}`, printed],
]

/** `printed` is matched against the result if a line has `--out`. */
const cases: readonly Case[] = [
  [`status --json ${cluster}`, /"problems":\[\]/],
  ...onBoth('get shop/a --parts --json', /"value":"tea"/),
  ...onBoth('put NEW milk --parts --ttl-ms 315360000000 --keep-expiry --if-version 0 --json', /"version":1/),
  ...onBoth('delete other --parts', /^deleted/),
  ...onBoth('scan shop/ --parts --limit 1 --reverse --keys --json', /^"shop\/b"\n$/),
  ['watch shop/ --parts --json --seeds SEED --transport tcp.mjs', /"key":"shop\/b"/],
  ...onBoth('export NEW --prefix shop/ --unencrypted', /: 2 keys exported/),
  ...onBoth(
    `import odd.csv --key x --prefix odd/ ${dialect} --keep-last --skip-bad-records 1 --reset-indexes --max-value-bytes 16777216`,
    /: 1 key imported/,
  ),
  ['lock NEW --seeds SEED --transport tcp.mjs --wait 9999999 --key-prefix locks/ -- true', /^$/],
  ['lock NEW --local local --try --ttl-ms 3600000 --key-prefix locks/ -- true', /^$/],
  [`locks --key-prefix quorate/lock/ --json ${cluster}`, /"name":"held"/],
  ...onBoth('indexes people/ --drop name --json', /"dropped"/),
  ...onBoth('totals people/ --drop count --json', /"dropped"/),
  [`jobs --cancel endless --json ${cluster}`, /"cancelled"/],
  ['jobs --follow short --seeds SEED --transport tcp.mjs', /^short: 1 pairs/],
  ...onBoth('queues --json', /"name":"mails"/),
  ...onBoth('pause mails --group acme', /is paused/),
  ...onBoth('queues mails --json', /"paused":true/),
  ...onBoth('resume mails --group acme', /is not paused/),
  ...onBoth('queue mails --state failed --limit 1 --json', /"id":"first"/),
  ...onBoth('queue mails --group acme --cursor ', /^$/),
  ...onBoth('failed mails --limit 1 --json', /"id":"first"/),
  ...onBoth('retry mails --all', /^1 job retried/),
  ['retry hung first --interrupt --seeds SEED --transport tcp.mjs', /^1 job retried/],
  [
    'run aggregate rows.csv --out NEW --by id --count --sum amount --mean amount --min amount --max amount --distinct amount --where amount>0 --top 1 --order sum_amount:asc --decimal , --json',
    /^id,.*\n1,1,2,2,2,2,1\n$/,
  ],
  [`run count-by x odd.csv --out NEW ${dialect} --reducers 1 --skip-bad-records 1 --format text`, /^é'\| 1\n$/],
  ['run aggregate array.jsonl --out NEW --count --input-format jsonl --resume NEW', /^count\n1\n$/],
  [
    'run job.mjs rows.csv --out NEW --params {"by":"id"} --reducers 1 --split-bytes 1 --workers 1 --task-heap 16M --temporary .',
    /^1\tid\n3\tid\n$/,
  ],
  ['run word-count --out NEW --reducers 1 --prefix shop/ --seeds SEED --transport tcp.mjs', /^tea\t2\n$/],
  ['run word-count --out NEW --reducers 1 --prefix shop/ --local local', /^tea\t2\n$/],
  ...onBoth('backup NEW --unencrypted', / entries/),
  [`restore backup --local NEW --keep-expired ${timeout}`, / entries/],
  [`restore backup --seeds EMPTY --transport tcp.mjs ${timeout}`, / entries/],
  ...onBoth('restore backup --prefix shop/ --range {"lt":"b"} --dry-run --only-missing --reset-indexes', /1 unchanged/),
  ['verify backup', / entries/],
  ['restore archive --at NOW --cluster ARCHIVED --local NEW', / as of /],
  ['verify archive --at NOW --cluster ARCHIVED', / as of /],
  [`check --report-only --groups 0,1 --json ${cluster}`, /^\{/],
  [`check --local local --json ${timeout}`, /^\{/],
  [`salvage local NEW --json ${timeout}`, /^\{/],
  [`drain b --force ${cluster}`, /\bb\b/],
  [`safe-to-stop b --wait --json ${cluster}`, /"isSafe":true/],
  [`undrain b ${cluster}`, /\bb\b/],
  [`remove-node b --force ${cluster}`, /\bb\b/],
  ['init NEW', /may now start/],
  ['inspect stopped --json', /"stopped"/],
  [`recover stopped --to NEW --temporary NEW ${timeout}`, / entries/],
  ['recover stopped --yes --accept-lost-groups --json', /^\{/],
]

const jobModule = `import { defineJob } from '${new URL('../../src/mapreduce/index.js', import.meta.url)}'
export default defineJob({
  name: 'own',
  input: 'csv',
  map: ({ value }, { emit, params }) => emit(value[params.by], 1),
  reduce: (_key, _values, { params }) => params.by,
})`
const mapLine = `map job.mjs --params {"by":"x"} --input-format csv ${dialect} --file-name odd.csv --file-offset 0 --sparse --skip-bad-records 1`
const reduceLine = 'reduce job.mjs --params {"by":"x"} --format text --skip-bad-records 1'

const limits =
  '--max-key-bytes 65536 --max-value-bytes 16777216 --max-batch-operations 65536 --max-batch-bytes 33554432 --max-page-entries 100000 --max-page-bytes 4194304'
const serveLines = [
  `serve --id x --bootstrap x=FREE --listen FREE --advertise FREE --data NEW --restore archive --restore-at NOW --restore-cluster ARCHIVED --restore-keep-expired --long-downtime count --job-storage s3://shop/logs --archive NEW --archive-retention-ms forever --archive-interval-ms 100 --groups 1 --shards 1 --replicas 1 --name shop --election-timeout-ms 2000 --heartbeat-interval-ms 200 ${limits} --cache-bytes ${largest} --check-interval-ms ${largest} --jobs own=job.mjs --workers 1024 --task-heap 16M`,
  `serve --id NEW --listen 0 --seeds SEED --cluster-id CLUSTER --open-timeout-ms ${largest} --check-interval-ms off --zone eu-1a --dead-after-ms off --disk-reserve 5%,2G --http 0 --http-allow-remote --insecure-allow-remote --insecure-allow-plain --rejoin-if-corrupt`,
  `serve --bootstrap x=FREE --data NEW --transport tcp.mjs --directory-timeout-ms ${largest}`,
]

/** Starting Spark is expensive, so its flags are left to these tests, which run it anyway. */
const sparkTests = ['support.js', 'failures.test.js']
  .map((file) => readFileSync(new URL(`../spark/${file}`, import.meta.url)))
  .join()
const sparkFlags = ['--engine', '--master', '--conf', '--spark-log'].filter((flag) => sparkTests.includes(flag))

describe('the flags of the reference', () => {
  const sections = readSections('commands.md')
  let site: Site
  let empty: string
  let archived: string
  before(async () => {
    site = await openSite()
    await site.open('b', { seeds: [site.address] })
    await site.node.locks.acquire('held', { ttlMs: 3_600_000 })
    await using local = await openLocal({ location: 'local' })
    for (const store of [site.node, local])
      await (await store.totals(store.kv.view('people/'), 'count', () => ['all', { people: 1 }])).close()
    empty = (await site.open('empty')).address
    await (await openLocal({ location: 'archived', restoreFrom: 'backup', archive: { to: 'archive' } })).close()
    archived = (await verifyBackup('archive')).clusterId
    await writeFile('job.mjs', jobModule)
    const hung = new Queue(site.node.kv, 'hung')
    await hung.add('data', { id: 'first' })
    await new Promise((resolve) =>
      hung.work((_job, { signal }) => {
        resolve(undefined)
        return once(signal, 'abort')
      }),
    )
    const job = { input: fromKv({ prefix: 'shop/' }), output: toArray(), reducers: 1 }
    await site.node.mapReduce({ ...job, id: 'short', job: 'word-count' }).result()
    // The values are not JSON, so this job waits for its next attempt.
    site.node.mapReduce({
      ...job,
      id: 'endless',
      job: 'aggregate',
      backoff: { initialMs: 3_600_000, maxMs: 3_600_000 },
    })
  })
  after(() => site.close())

  const expand = (line: string) =>
    line
      .replace(/NEW/g, newName)
      .replace('SEED', site.address)
      .replace('NOW', new Date().toISOString())
      .replace('ARCHIVED', archived)
      .replace('EMPTY', empty)
      .replace('CLUSTER', site.node.status().clusterId)

  it('has a line for each command and flag [check]', () => {
    const lines = [...cases.map(([line]) => line), mapLine, reduceLine, ...serveLines, `run ${sparkFlags.join(' ')}`]
    // The test of the package runs this command, because it replaces the binary that other tests use.
    lines.push('compile ')
    // test/backup/encryption.test.ts runs this command, which needs a key.
    lines.push('key-id ')
    const commands = [...sections].filter(([title]) => title.startsWith('quorate '))
    expect(commands).to.not.be.empty
    for (const [title, rows] of commands) {
      const words = lines.filter((line) => `quorate ${line}`.startsWith(`${title} `)).flatMap((line) => line.split(' '))
      expect(words, title).to.not.be.empty
      expect(
        rows.map(({ name }) => name).filter((flag) => !words.includes(flag)),
        title,
      ).to.deep.equal([])
    }
  })

  for (const [line, printed] of cases)
    it(`runs quorate ${line}`, async () => {
      const expanded = expand(line)
      const { code, out, error } = await site.run(expanded)
      expect(code, error + out).to.equal(0)
      const directory = /--out (\S+)/.exec(expanded)?.[1]
      expect(directory ? (await readParts(directory)).all : out).to.match(printed)
    })

  it('works with 0 and with the largest integer, or names the flag that cannot have it', async () => {
    const wrong: string[] = []
    // The flags that are left out rightly make the command fail.
    for (const [line] of cases.filter(([each]) => !each.includes('--seeds')))
      for (const [given, flag] of line.matchAll(/(--(?!timeout|if-version|header-line)\S+) \d+(?= |$)/g))
        for (const value of ['0', largest]) {
          const { code, error } = await site.run(expand(line.replace(given, `${flag} ${value}`)))
          if (code !== 0 && !(code === 2 && error.includes(flag!))) wrong.push(`${flag} ${value}: ${error}`)
        }
    expect(wrong).to.deep.equal([])
  })

  it('runs quorate map and quorate reduce with all their flags', async () => {
    const quoted = (line: string) => line.replace(/[^\w -]/g, '\\$&')
    const ending = await shell(
      site.directory,
      `quorate ${quoted(mapLine)} <odd.csv | LC_ALL=C sort | quorate ${quoted(reduceLine)}`,
    )
    expect(ending, ending.error).to.include({ code: 0, out: "é'| x\n" })
  })

  for (const source of ['flags', 'variables'])
    it(`runs quorate serve with all its ${source}`, async () => {
      for (const template of serveLines) {
        const line = expand(template).replaceAll('FREE', (await freeAddresses(1))[0]!)
        // With the site's seeds, a sole initial member would join the site's cluster.
        const { QUORATE_SEEDS: _, ...env } = process.env
        if (line.includes('--transport')) delete env['QUORATE_SECRET']
        for (const [, flag, value = 'true'] of source === 'flags' ? [] : line.matchAll(/(--\S+)(?: (?!--)(\S+))?/g))
          env[sections.get('quorate serve')!.find(({ name }) => name === flag)!.type] = value
        const child = spawnChild(process.execPath, [main, ...(source === 'flags' ? line.split(' ') : ['serve'])], {
          env,
        })
        const ended = endOf(child)
        await watchOutput(child.stderr)(/ready in cluster/).finally(() => child.kill())
        const { code, error: log } = await ended
        expect(code, log).to.equal(0)
        expect(log).to.not.match(/warning:| error /)
      }
    })
})

/** Tests the commands for queues against a real node, and the export and import of a queue with job groups. */
import { once } from 'node:events'
import { join } from 'node:path'
import { expect } from 'chai'
import { type Node, openLocal } from '../../src/index.js'
import { type JobPage, Queue, UnrecoverableError } from '../../src/queue/index.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { inProcess } from './in-process.js'

const time = String.raw`20\d\d-\S+Z`
const idsOf = (out: string) => out.match(/^[^\t\n]+/gm) ?? []

describe('the commands for queues', () => {
  let cluster: TestCluster
  let node: Node
  let queue: Queue<string>
  before(async () => {
    cluster = await TestCluster.open(1)
    node = cluster.nodes.get('n1')!
    await node.ready()
  })
  beforeEach(async () => {
    await node.kv.clear({ prefix: 'queues/' })
    queue = new Queue(node.kv, 'mails')
  })
  after(() => cluster.close())

  const quorate = (line: string) =>
    inProcess(cluster.directory, line.split(' '), { QUORATE_SEEDS: cluster.addresses.join() })
  async function printed(line: string): Promise<string> {
    const { code, out, error } = await quorate(line)
    expect({ code, error }).to.deep.equal({ code: 0, error: '' })
    return out
  }
  /** Starts a worker whose first attempts run until they are aborted. */
  function hang(concurrency = 1) {
    const worker = queue.work(({ attempt }, { signal }) => (attempt > 1 ? 'done' : once(signal, 'abort')), {
      concurrency,
    })
    return { [Symbol.asyncDispose]: () => worker.close({ timeoutMs: 0 }) }
  }
  const untilCount = (state: 'running' | 'failed', count: number) =>
    until(async () => (await queue.counts())[state] === count, `${count} ${state}`)

  it('lists jobs by state and group, page by page', async () => {
    for (const id of ['c', 'a', 'b']) await queue.add('data', { id, group: 'acme' })
    await queue.add('data', { id: 'x', group: 'other' })
    await queue.add('data', { id: 'later', runAt: new Date('2100-01-01Z') })
    expect(await printed('queue mails --state delayed')).to.equal('later\tdelayed\t2100-01-01T00:00:00.000Z\t0\t\n')
    expect(idsOf(await printed('queue mails'))).to.have.length(5)
    expect(await printed('queue mails --state running')).to.equal('')

    const line = 'queue mails --group acme --limit 2'
    const { out, error } = await quorate(line)
    expect(idsOf(out)).to.deep.equal(['acme{}c', 'acme{}a'])
    const [, flag, cursor] = /repeat the command with (--cursor (\S+))\n$/.exec(error)!
    expect(idsOf(await printed(`${line} ${flag}`))).to.deep.equal(['acme{}b'])
    const page: JobPage = JSON.parse(await printed(`${line} --json`))
    expect(page).to.deep.equal({ jobs: (await queue.page({ group: 'acme', limit: 2 })).jobs, next: cursor })
  })

  it('finds a job that hangs, and interrupts it', async () => {
    const id = await queue.add('data', { id: 'stuck', group: 'acme' })
    await using _worker = hang()
    await untilCount('running', 1)
    const { startedMs, worker } = (await queue.get(id))!
    const started = new Date(startedMs!).toJSON()
    expect(await printed('queues')).to.match(
      /^mails: 0 waiting, 0 delayed, 1 running \(the oldest for \d+ s\), 0 failed\n$/,
    )
    expect(await printed('queue mails --state running')).to.equal(`${id}\trunning\t${started}\t1\t${worker}\n`)
    expect(await printed(`queue mails ${id}`)).to.include(`\nstarted: ${started}\nworker: ${worker}\ndata: "data"\n`)
    expect(await quorate(`retry mails ${id}`)).to.include({ code: 1, out: '0 jobs retried\n' })
    expect(await printed(`retry mails ${id} --interrupt`)).to.equal('1 job retried\n')
    expect(await queue.result(id)).to.equal('done')
    expect(JSON.parse(await printed(`queue mails ${id} --json`))).to.include({ state: 'completed', attempts: 2 })
  })

  it('escapes the text of users', async () => {
    const text = 'a\u001b[2J\u009b\u202e\t\nforged:'
    await queue.add(text, { id: text, group: text })
    await queue.schedule(text, { cron: '0 0 1 1 *', data: text, group: text })
    await using _worker = queue.work(() => Promise.reject(new UnrecoverableError(text)))
    await untilCount('failed', 1)
    expect((await printed('queue mails')).split(/[\t\n]/)).to.have.length(6)
    const lines = ['queue mails', `queue mails ${text}{}${text}`, `pause mails --group ${text}`, 'queues mails']
    for (const line of lines)
      expect(await printed(line))
        .to.include('a\\u001b[2J\\u009b\\u202e')
        .and.not.match(/^forged|[^\t\n -~]/m)
  })

  it('says what is unknown or invalid', async () => {
    await queue.add('data')
    const cases = [
      ['queue mail', 1, 'No queue named "mail"'],
      ['queue mail first', 1, 'No queue named "mail"'],
      ['queues mail', 1, 'No queue named "mail"'],
      ['queue mails first', 1, 'The queue "mails" has no job "first"'],
      ['queue mails --state active', 2, 'one of waiting, delayed, running, failed, completed'],
      ['queue mails --limit 1001', 2, '--limit'],
      ['queue mails --cursor abc', 2, '--cursor'],
      ['queue mails first --group acme', 2, 'either the id "first" or --group'],
      ['pause mails --group=', 2, '--group'],
      ['pause a/b', 2, 'without slashes'],
      ['retry mails --all --interrupt', 2, '--interrupt'],
      ['retry mails first --interrupt', 1, 'no dead-lettered or running job "first"'],
      ['pause typo', 0, 'No queue named "typo"'],
      ['pause mails --group typo', 0, 'The group "typo" of the queue "mails" has no jobs'],
      ['resume mails', 0, 'The queue "mails" was not paused'],
    ] as const
    for (const [line, code, message] of cases) {
      const ending = await quorate(line)
      expect(ending.error, line).to.include(message)
      expect(ending.code, line).to.equal(code)
    }
  })

  it('pauses and resumes a queue and a group, and shows settings and schedules', async () => {
    await queue.configure({ concurrency: 3 })
    await queue.schedule('new year', { cron: '0 0 1 1 *', timezone: 'Europe/Berlin', data: 'data' })
    const held = await queue.add('data', { id: 'held', group: 'acme' })
    const free = await queue.add('data', { id: 'free', group: 'other' })
    expect(await printed('pause mails')).to.equal('The queue "mails" is paused\n')
    expect(await printed('pause mails --group acme')).to.equal('The group "acme" of the queue "mails" is paused\n')
    expect(await printed('queues')).to.match(/^mails: paused, 2 waiting/)
    const [, settings, ofGroup, schedule] = (await printed('queues mails')).split('\n')
    expect(JSON.parse(settings!.replace('  settings: ', ''))).to.deep.equal({ concurrency: 3, paused: true })
    expect(ofGroup).to.equal('  settings of the group acme: {"paused":true}')
    expect(schedule).to.match(
      new RegExp(`^  schedule new year: 0 0 1 1 \\* in Europe/Berlin, next at ${time}, missed: latest$`),
    )
    expect((await quorate('resume mails --group other')).error).to.include('The whole queue "mails" is still paused')

    await using _worker = queue.work(() => 'sent')
    await printed('resume mails')
    await queue.result(free)
    expect(await queue.get(held)).to.include({ state: 'waiting', attempts: 0 })
    await printed('resume mails --group acme')
    await queue.result(held)
    const shown = JSON.parse(await printed('queues mails --json'))
    expect(shown).to.deep.include({ paused: false, settings: { concurrency: 3 }, schedules: await queue.schedules() })
  })

  it('retries all dead letters in the order in which they failed', async () => {
    const ids = ['c', 'a', 'd', 'b']
    for (const id of ids) await queue.add(id, { id, group: 'acme' })
    const failing = queue.work(async () => {
      const startMs = Date.now()
      await until(() => Date.now() > startMs, 'a time of failure that no other job has')
      throw new UnrecoverableError('refused')
    })
    await untilCount('failed', ids.length).finally(() => failing.close())
    expect(await printed('retry mails --all')).to.equal('4 jobs retried\n')
    expect(idsOf(await printed('queue mails --group acme'))).to.deep.equal(ids.map((id) => `acme{}${id}`))
  })

  it('exports and imports job groups, settings and schedules, which then run to the end in order', async () => {
    const groups = ['running', 'waiting', 'paused']
    const names = [...'54321']
    await queue.configure({
      concurrency: 2,
      rate: { max: 500, perMs: 1000 },
      perGroup: { rate: { max: 100, perMs: 1000 } },
    })
    await queue.configure({ group: 'paused', paused: true })
    for (const name of names) await queue.add(name, { group: 'running' })
    await using _hanging = hang()
    await untilCount('running', 1)
    for (const group of groups.slice(1)) for (const name of names) await queue.add(name, { group })
    await queue.configure({ paused: true })
    await queue.schedule('tick', { cron: '* * * * * *', data: 'tick' })
    await printed('export queues.jsonl --prefix queues/')
    await printed('import queues.jsonl --local copy')

    await using store = await openLocal({ location: join(cluster.directory, 'copy') })
    const copy = new Queue<string>(store.kv, 'mails')
    expect(await copy.configuration()).to.deep.equal(await queue.configuration())
    expect(await copy.configuration({ group: 'paused' })).to.deep.equal({ paused: true })
    const runs: Record<string, string[]> = {}
    const worker = copy.work(
      ({ group = 'none', data }) => {
        runs[group] = [...(runs[group] ?? []), data]
      },
      { concurrency: 4 },
    )
    await copy.configure({ paused: null })
    await until(
      () => runs['running']?.length === 5 && runs['waiting']?.length === 5 && 'none' in runs,
      () => runs,
    )
    expect(runs).to.not.have.property('paused')
    await copy.unschedule('tick')
    await copy.configure({ group: 'paused', paused: null })
    await until(
      async () => (await copy.count()) === 0,
      () => runs,
    )
    await worker.close()
    for (const group of groups) expect(runs[group], group).to.deep.equal(names)
    expect(await store.kv.count({ prefix: 'queues/mails/grouped/state/' })).to.equal(0)
  })

  it('imports the jobs of a group behind those that it has, and skips the ones that it has already', async () => {
    for (const name of ['old 1', 'old 2', 'old 3']) await queue.add(name, { group: 'acme' })
    await printed('export merged.jsonl --prefix queues/')
    const withCopy = async (run: (copy: Queue<string>) => Promise<unknown>) => {
      await using store = await openLocal({ location: join(cluster.directory, 'merged') })
      await run(new Queue<string>(store.kv, 'mails'))
    }
    await withCopy((copy) => Promise.all(['own 1', 'own 2'].map((name) => copy.add(name, { group: 'acme' }))))
    await printed('import merged.jsonl --local merged')
    await withCopy((copy) => copy.add('later', { group: 'acme' }))
    await printed('import merged.jsonl --local merged')
    const runs: string[] = []
    await withCopy(async (copy) => {
      await using _worker = copy.work(({ data }) => void runs.push(data), { concurrency: 4 })
      await until(async () => (await copy.count()) === 0)
    })
    expect(runs).to.deep.equal(['own 1', 'own 2', 'old 1', 'old 2', 'old 3', 'later'])
  })
})

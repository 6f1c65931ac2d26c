/** Tests jobs over views in a cluster of real processes, which are killed while the job reads and while it writes. */
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { fromKv, toKv } from '../../../src/index.js'
import { main } from '../../command/support.js'
import { ledgerView } from '../../fixtures/jobs/ledger.js'
import { collect, failureOf, storedEntries } from '../../integration/views/support.js'
import { until } from '../../support/conditions.js'
import { JobCluster } from '../support/member-process.js'

describe('a job over views in a cluster', function () {
  this.timeout(180_000)
  // A view is written in steps of 500 keys, three at a time. One step must have ended before the last begins.
  const keys = Array.from({ length: 2500 }, (_, at) => `${at}`)
  let cluster: JobCluster
  const accounts = () => cluster.client.kv.view<number>('accounts/')
  before(async () => {
    // With more nodes than replicas, each map reads one shard of the snapshot.
    cluster = await JobCluster.start({ size: 4 })
    await Promise.all(keys.map((key) => accounts().put(key, 100)))
  })
  after(() => cluster.close())

  const gates = ['map-0', 'map-1', 'map-2', 'map-3']
  async function start(id: string) {
    const { client, directory } = cluster
    const folder = join(directory, id)
    const output = toKv(ledgerView(client.kv), { mode: 'replace' })
    const job = client.mapReduce({ id, job: 'ledger', params: { folder, gates }, input: fromKv(accounts()), output })
    await until(() => existsSync(join(folder, 'started-map-0-1')))
    return job
  }
  const command = async (...args: string[]) =>
    (await promisify(execFile)(process.execPath, [main, 'jobs', '--seeds', cluster.addresses.join(), ...args])).stdout

  it('is listed and cancelled by the command', async () => {
    const job = await start('a\u001bb')
    expect(await command()).to.match(/^a\\\w+b\tledger\trunning\tmap \d+\/\d+\tn\d\n$/)
    expect(JSON.parse(await command('--cancel', job.jobId, '--json')).state).to.equal('cancelled')
    expect((await failureOf(job.result())).code).to.equal('JOB_CANCELLED')
  })

  it('leaves exactly the result of one point in time, although two coordinators are killed', async () => {
    const { client, directory } = cluster
    const ledger = ledgerView(client.kv)
    await ledger.put('closed', 1)
    const job = await start('ledger')
    await accounts().transaction((view) => Promise.all(keys.map((key) => view.increment(key, +key % 2 ? 1 : -1))))
    const coordinator = async () => (await client.jobs()).find(({ jobId }) => jobId === 'ledger')!.coordinator
    const first = (await coordinator())!
    await cluster.kill(first)
    await cluster.restart(first)
    const attached = await start('ledger')
    await writeFile(join(directory, 'gate-die'), '')
    for (const gate of gates) await writeFile(join(directory, 'ledger', `gate-${gate}`), '')

    await until(() => !existsSync(join(directory, 'gate-die')), 'the second death')
    expect(await ledger.count()).to.be.within(1, keys.length)
    expect(await command('--follow', 'ledger')).to.match(/^ledger: 2501 pairs from 2500 records/)
    expect(await attached.result()).to.deep.equal(await job.result())
    const entries = (await collect(ledger.scan())).map(({ key, value }) => [key, value])
    expect(entries).to.deep.equal([...keys.toSorted().map((key) => [key, 100]), ['sum', 250_000]])
    expect(await ledger.indexes.amount.count({ prefix: 100 })).to.equal(2500)
    expect(await storedEntries(client.kv, ledger.prefix)).to.have.length(2501)
    expect(await client.kv.count({ prefix: 'quorate/job/view/' })).to.equal(0)
  })
})

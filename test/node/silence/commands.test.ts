/** Tests the command line and jobs over TCP, where only a follower responds to clients. */
import { expect } from 'chai'
import { fromKv, type Transport, toKv } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { start } from '../../command/support.js'
import { endOf } from '../../support/child.js'
import { TestCluster } from '../../support/cluster.js'

describe('a client that only one follower answers', () => {
  let cluster: TestCluster
  let silent: string[] = []
  let seeds: string

  function transport(listen: string): Transport {
    const own = tcp({ listen })
    const send = own.send.bind(own)
    own.send = (to, ...rest) => {
      if (!silent.includes(listen) || cluster.addresses.includes(to)) send(to, ...rest)
    }
    return own
  }

  before(async () => {
    const jobs = { 'word-count': new URL('../../../src/mapreduce/jobs/word-count.js', import.meta.url) }
    cluster = await TestCluster.open(3, {
      transport,
      bootstrap: { groups: 1 },
      node: { jobs, workers: 1, thread: false },
    })
    const leader = await cluster.waitForLeader(1)
    const follower = cluster.members.findLast(({ id }) => id !== leader)!.address
    silent = cluster.addresses.filter((address) => address !== follower)
    seeds = [...silent, follower].join()
  })
  after(() => cluster.close())

  it('runs the key-value commands', async () => {
    const run = async (command: string, ...words: string[]) => {
      const { code, out, error } = await endOf(start(cluster.directory, command, '--seeds', seeds, ...words))
      expect(code, error).to.equal(0)
      return out
    }
    await run('put', 'key', 'value')
    expect(await run('get', 'key')).to.contain('value')
    expect(await run('scan', 'k')).to.contain('value')
    expect(await run('lock', 'name', '--', 'echo', 'held')).to.equal('held\n')
  })

  it('gets the result of a job, although several members have accepted it', async () => {
    await using client = await cluster.openClient()
    await client.kv.put('texts/1', 'word')
    const job = client.mapReduce({
      job: 'word-count',
      input: fromKv({ prefix: 'texts/' }),
      output: toKv({ prefix: 'out/' }),
    })
    expect((await job.result()).stats.inputRecords).to.equal(1)
  })
})

/**
 * Tests shard moves that coincide with heavy writes, slow links, conflicting requests and scans, on complete nodes in
 * simulated time.
 */
import { expect } from 'chai'
import { UnavailableError } from '../../../src/base/errors.js'
import { isMoveEntry, MoveAction, type MoveEntry, readMoveEntry } from '../../../src/protocol/entries/move-entry.js'
import { LeaderMethod } from '../../../src/shard/leader-messages.js'
import { type LeaderResult, Leaders } from '../../../src/shard/leaders.js'
import { keys, labShards, type ShardLab, shardOfKey } from '../../labs/support/shard-lab.js'
import { shardScenario as scenario } from '../../labs/support/shard-scenario.js'

/** Of shard 0, which stays in group 1 when others come. */
const key = keys.find((each) => shardOfKey(each) === 0)!
const waiting = { timeoutMs: 30_000 }

async function withGroups(lab: ShardLab, count: number) {
  const cluster = await lab.controller()
  for (let groups = 2; groups <= count; groups++) {
    await cluster.addGroup()
    await lab.balanced(groups)
  }
  return cluster
}

/** Stands between the leaders of two groups. */
function between(
  lab: ShardLab,
  pass: (step: MoveEntry, send: () => Promise<LeaderResult>) => Promise<LeaderResult>,
): void {
  lab.seams.replace(Leaders, 'request', (ask) => {
    return function (question) {
      const send = () => ask.call(this, question)
      return question.method === LeaderMethod.move ? pass(readMoveEntry(question.entry!), send) : send()
    }
  })
}

const lost = () => Promise.reject(new UnavailableError('lost'))

describe('a shard move', () => {
  scenario('finishes although a large value is rewritten faster than it can be sent', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    const kv = await lab.createClient()
    lab.delayCommits(100, isMoveEntry)
    let isMoving = true
    const writing = (async () => {
      while (isMoving) await Promise.all([kv.put(key, Buffer.alloc(70_000), { timeoutMs: 2000 }), lab.sleep(60)])
    })()
    await cluster.moveShard(0, 2, { timeoutMs: 10_000 })
    isMoving = false
    await writing
  })

  scenario('finishes although keys are appended faster than they can be sent', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    const kv = await lab.createClient()
    let count = 0
    const append = () => kv.put(`{${key}}${10_000 + count++}`, Buffer.alloc(16_000), { timeoutMs: 3000 })
    await Promise.all(Array.from({ length: 40 }, append))
    lab.delayCommits(50, isMoveEntry)
    let isMoving = true
    const writing = (async () => {
      while (isMoving) await Promise.all([append(), lab.sleep(20)])
    })()
    await cluster.moveShard(0, 2, { timeoutMs: 20_000 })
    isMoving = false
    await writing
    expect(await kv.count()).to.equal(count)
  })

  scenario('finishes when each commit takes 300 ms', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    lab.delayCommits(300)
    await cluster.moveShard(0, 2, waiting)
  })

  scenario('is abandoned if the shard is reassigned to its source', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    between(lab, async ({ action }, send) => {
      if (action === MoveAction.arrive) await cluster.moveShard(0, 1)
      return send()
    })
    await cluster.moveShard(0, 2).catch(() => {})
    await lab.sleep(3000)
    expect(await cluster.explain(key)).to.include({ group: 1, stage: 'serving' })
  })

  scenario('is retried if the source resumes the shard before its leader sees that commit', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    let installs = 0
    between(lab, ({ action }, send) => (action === MoveAction.install && installs++ === 0 ? lost() : send()))
    // As the cut of a backup does.
    lab.delayCommits(1200, (entry) => isMoveEntry(entry) && readMoveEntry(entry).action === MoveAction.resume)
    await cluster.moveShard(0, 2, waiting)
  })

  scenario('finishes at a source that missed its outcome, although the shard has moved on', {}, async (lab) => {
    const cluster = await withGroups(lab, 3)
    let isCutOff = true
    let isRefused = false
    between(lab, async ({ shard, action, epoch }, send) => {
      if (shard !== 0) return send()
      if (epoch === 2 && action === MoveAction.install) return send().then(lost)
      if (epoch === 2 && action === MoveAction.refuse && isCutOff) return lost()
      isRefused ||= epoch > 4 && action === MoveAction.refuse
      return epoch > 4 && action === MoveAction.install ? lost() : send()
    })
    await cluster.moveShard(0, 2)
    await cluster.moveShard(0, 3)
    cluster.moveShard(0, 2).catch(() => {})
    await lab.eventually('the way back is refused', 10_000, () => isRefused)
    await cluster.moveShard(0, 3)
    isCutOff = false
    await lab.leave(1)
  })
})

/** Writes 1 MB into each of these shards. */
async function fill(lab: ShardLab, shards: readonly number[]) {
  const kv = await lab.createClient()
  for (const shard of shards) {
    const tag = keys.find((each) => shardOfKey(each) === shard)!
    await Promise.all(Array.from({ length: 100 }, (_, number) => kv.put(`{${tag}}${number}`, Buffer.alloc(10_000))))
  }
  return kv
}

/** Returns a list that collects the number of records in each part that is sent from now on. */
function recordParts(lab: ShardLab, delayMsOf = (_records: number) => 0): number[] {
  const parts: number[] = []
  between(lab, async (step, send) => {
    if (step.action !== MoveAction.fill) return send()
    parts.push(step.records.length)
    await lab.sleep(delayMsOf(step.records.length))
    return send()
  })
  return parts
}

describe('the pace of moves', () => {
  scenario('three empty nodes have their shards within 1.5 seconds of their start', {}, async (lab) => {
    const kv = await fill(lab, [6, 7, 8, 9, 10, 11])
    await lab.sleep(5000)
    const startedMs = lab.runtime.nowMs()
    const installedAtMs = new Map<number, number>()
    lab.onStep = ({ action, shard }) => {
      if (action === MoveAction.install) installedAtMs.set(shard, lab.runtime.nowMs())
    }
    await lab.join()
    expect(installedAtMs.size).to.equal(6)
    expect(Math.max(...installedAtMs.values()) - startedMs).to.be.below(1500)
    expect(await kv.count()).to.equal(600)
  })

  scenario('a fourth node has its replica soon after the wait for further nodes', {}, async (lab) => {
    await fill(lab, [0])
    const [server] = lab.startServers(1)
    const { node } = lab.servers[server!]!
    await lab.eventually('it is open', 10_000, () => node.node !== null)
    await lab.eventually('it votes', 3500, () =>
      node.node!.status().groups.some(({ voters }) => voters.some((voter) => voter.startsWith('n4'))),
    )
  })

  scenario('an idle node sends large parts', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    await fill(lab, [0])
    await lab.sleep(3000)
    const parts = recordParts(lab)
    await cluster.moveShard(0, 2)
    expect(parts.length).to.be.at.most(10)
  })

  scenario('a node that callers keep busy sends small parts, and pauses', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    const kv = await fill(lab, [0])
    const parts = recordParts(lab, () => 20)
    let isMoving = true
    const reading = (async () => {
      while (isMoving) await Promise.all([kv.getMany(Array(500).fill(`{${key}}absent`)), lab.sleep(40)])
    })()
    await lab.sleep(2500)
    await cluster.moveShard(0, 2, waiting)
    isMoving = false
    await reading
    expect(Math.max(...parts)).to.be.at.most(5)
    expect((await cluster.moves()).at(-1)!.durationMs).to.be.above(25 * 3 * 20)
  })

  scenario('parts stay small on a link on which a large one would time out', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    await fill(lab, [0])
    const parts = recordParts(lab, (records) => 100 * records)
    await cluster.moveShard(0, 2, waiting)
    expect(Math.max(...parts)).to.be.at.most(5)
  })

  scenario('no part is in flight while another shard of the node is frozen', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    await fill(lab, [0, 1])
    await lab.sleep(3000)
    const moving = new Set<number>()
    let parts = 0
    let overlaps = 0
    between(lab, async ({ action, shard }, send) => {
      if (action === MoveAction.install) overlaps += parts
      if (action !== MoveAction.fill) return send()
      moving.add(shard)
      parts++
      await lab.sleep(200)
      return send().finally(() => parts--)
    })
    const large = [cluster.moveShard(0, 2), cluster.moveShard(1, 2)]
    await lab.eventually('a copy starts', 5000, () => parts > 0)
    await Promise.all([...large, cluster.moveShard(2, 2), cluster.moveShard(3, 2)])
    expect(overlaps).to.equal(0)
  })
})

describe('the size of a shard', () => {
  scenario('is reported exactly, and follows the shard to another group', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    const kv = await lab.createClient()
    await kv.put(`{${key}}kept`, 'first')
    await kv.put(`{${key}}kept`, 'second')
    await kv.put(key, 'deleted')
    await kv.delete(key)
    const size = { keys: 1, bytes: `{${key}}keptsecond`.length }
    for (const group of [1, 2, 1]) {
      await cluster.moveShard(0, group)
      const [first, ...others] = await cluster.shards()
      expect(first).to.deep.equal({ shard: 0, group, ...size })
      expect(others.map((each) => [each.keys, each.bytes])).to.deep.equal(Array(labShards - 1).fill([0, 0]))
      expect(await cluster.explain(key)).to.include({ group, ...size })
    }
  })

  scenario('is absent while its group is down', {}, async (lab) => {
    const group = await lab.join()
    const cluster = await lab.controller()
    lab.shutDown(group)
    const shards = await cluster.shards()
    expect(shards.map((each) => 'keys' in each)).to.deep.equal(shards.map((each) => each.group !== group))
    expect(shards).to.have.length(labShards)
  })
})

describe('a scan', () => {
  scenario('continues if a group closes between two pages', {}, async (lab) => {
    await withGroups(lab, 2)
    const kv = await lab.createClient()
    await lab.putAll(kv)
    const found: string[] = []
    for await (const entry of await kv.scan({ pageEntries: 2, ...waiting })) {
      if (found.push(Buffer.from(entry.key).toString()) > 1) continue
      await lab.leave(2)
      await lab.sleep(3000)
    }
    expect(found).to.deep.equal([...keys].sort())
  })
})

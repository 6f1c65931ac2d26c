/**
 * Tests shard moves that coincide with heavy writes, slow links, conflicting requests and scans, on complete nodes in
 * simulated time.
 */
import { expect } from 'chai'
import { UnavailableError } from '../../../src/base/errors.js'
import { isMoveEntry, MoveAction, type MoveEntry, readMoveEntry } from '../../../src/engine/kv/codec/move-entry.js'
import { LeaderMethod } from '../../../src/shard/leader-messages.js'
import { type LeaderResult, Leaders } from '../../../src/shard/leaders.js'
import { keys, type ShardLab, shardOfKey } from '../../labs/support/shard-lab.js'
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

describe('a move', () => {
  scenario('ends while a large value is written more often than it can be sent', {}, async (lab) => {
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

  scenario('ends while keys are appended faster than they can be sent', {}, async (lab) => {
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

  scenario('ends where each commit takes 300 ms', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    lab.delayCommits(300)
    await cluster.moveShard(0, 2, waiting)
  })

  scenario('is given up when the shard is to stay after all', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    between(lab, async ({ action }, send) => {
      if (action === MoveAction.arrive) await cluster.moveShard(0, 1)
      return send()
    })
    await cluster.moveShard(0, 2).catch(() => {})
    await lab.sleep(3000)
    expect(await cluster.explain(key)).to.include({ group: 1, stage: 'serving' })
  })

  scenario('is tried again when the group serves the shard again before its leader has heard that', {}, async (lab) => {
    const cluster = await withGroups(lab, 2)
    let installs = 0
    between(lab, ({ action }, send) => (action === MoveAction.install && installs++ === 0 ? lost() : send()))
    // As the cut of a backup does.
    lab.delayCommits(1200, (entry) => isMoveEntry(entry) && readMoveEntry(entry).action === MoveAction.resume)
    await cluster.moveShard(0, 2, waiting)
  })

  scenario('whose end the source has missed ends there, whatever has become of the shard since', {}, async (lab) => {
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

describe('a scan', () => {
  scenario('goes on when a group has closed between two of its pages', {}, async (lab) => {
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

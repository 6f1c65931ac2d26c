/**
 * Damage faults: one bit of one node's files flips, or one of its tables disappears, while the node runs or while it is
 * stopped. The node is then made the leader and read from, or only checked.
 *
 * Invariants:
 * 1. No damage affects a response or ends a process, although the load continues. That needs quorate's build of LevelDB.
 * 2. The damage is found by the first complete check at the latest, unless compaction has discarded it by then.
 * 3. Afterwards the node serves the current state of every key.
 */

import { existsSync, watch } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { InvalidArgumentError, messageOf } from '../../../src/base/errors.js'
import { isTransient } from '../../../src/base/retry.js'
import { listSetAside } from '../../../src/engine/directory/set-aside.js'
import { until } from '../../support/conditions.js'
import { type NodeProcess, StartFailedError } from '../../support/node-process.js'
import type { ColdEntry } from './cold-keys.js'
import type { Fault, FaultContext } from './fault.js'
import {
  compactTables,
  flipBit,
  liveLogRecords,
  liveTables,
  metaBlocksOf,
  occurrencesOf,
  readTables,
  type Table,
  type Target,
  writeTables,
} from './file-damage.js'
import { untilReported } from './process-cluster.js'

/** LevelDB stores three lengths before the part of a key that is its own, and eight bytes after the key. */
const keyMarginBytes = 8
const transferTimeoutMs = 2000

interface Damage {
  readonly description: string
  /** Whether the node still uses the damaged part of the file. */
  isLive(): Promise<boolean>
}

type Inflict = (context: FaultContext, victim: NodeProcess) => Promise<Damage>

/** A cold key in the table that holds its current value. */
interface StoredEntry extends ColdEntry {
  readonly table: Table
  readonly value: Target
}

const stateOf = ({ options }: NodeProcess): string => join(options.location, 'state')

const copiesOf = ({ valueMarker }: ColdEntry, tables: readonly Table[]) =>
  tables.flatMap((table) => occurrencesOf(table, valueMarker).map((value) => ({ table, value })))

/** A running node may compact a table before it is damaged. A missing table that the node still uses is a failure. */
function despiteCompaction(inflict: Inflict): Inflict {
  return async (context, victim) => {
    for (;;) {
      try {
        return await inflict(context, victim)
      } catch (error) {
        const { code, path = '' } = error as NodeJS.ErrnoException
        const isMissingTable = code === 'ENOENT' && path.endsWith('.ldb')
        if (!isMissingTable || (await liveTables(stateOf(victim))).includes(path)) throw error
      }
    }
  }
}

/** Damages the table of a random cold key. `change` returns a description. */
function inTable(change: (entry: StoredEntry, context: FaultContext) => Promise<string | null>): Inflict {
  return despiteCompaction(async (context, victim) => {
    const tables = await readTables(stateOf(victim))
    // One of two copies may have been left behind by a move or a snapshot, so single copies are preferred. If every key
    // has two, all shards are recording their history, which precedes the values in a table.
    const entries = context.random
      .shuffle(context.coldKeys.entries)
      .map((entry) => ({ entry, copies: copiesOf(entry, tables) }))
      .sort((one, other) => one.copies.length - other.copies.length)
    for (const { entry, copies } of entries) {
      const copy = copies.at(-1)
      const description = copy && (await change({ ...entry, ...copy }, context))
      if (description == null) continue
      return { description, isLive: async () => (await liveTables(stateOf(victim))).includes(copy!.table.path) }
    }
    throw new Error(`No table of ${victim.id} holds a cold key`)
  })
}

const flipInValue = inTable(({ value }, { random }) => flipBit(value, random))

const flipInKey = inTable(async ({ table, keyMarker }, { random }) => {
  // A key is stored with its value and in the index by shard.
  const keys = occurrencesOf(table, keyMarker)
  if (keys.length === 0) return null
  const { path, start, end } = random.pick(keys)
  return flipBit({ path, start: start - keyMarginBytes, end: end + keyMarginBytes }, random)
})

const flipInBlock = (block: 'index' | 'filter') =>
  inTable(({ table }, { random }) => flipBit(metaBlocksOf(table)[block], random))

const deleteTable = inTable(({ table }) => rm(table.path).then(() => `the whole of ${table.path}`))

const flipInLog: Inflict = async ({ random }, victim) => {
  const log = join(victim.options.location, 'log')
  // The oldest records are about to be compacted.
  const record = random.pick((await liveLogRecords(log)).slice(-20))
  const isLive = async () => {
    const [oldest] = (await liveLogRecords(log)).filter(({ group }) => group === record.group)
    return oldest !== undefined && oldest.lastIndex < record.lastIndex
  }
  return { description: await flipBit(record, random), isLive }
}

/** Tries once to make a node the leader of its data groups, and returns whether all transfers succeeded. */
async function tryToLead({ operator }: FaultContext, node: NodeProcess): Promise<boolean> {
  const groups = operator.cluster.groups().filter(({ members }) => members.includes(node.id))
  try {
    for (const { group } of groups) await operator.cluster.transfer(group, node.id, { timeoutMs: transferTimeoutMs })
    return true
  } catch (error) {
    // While a rebalancing moves a replica, the operator's map and the group's voters differ.
    const isMoving = error instanceof InvalidArgumentError && error.message.includes('is not a voter')
    if (!isMoving && !isTransient(error, { idempotent: true })) throw error
    return false
  }
}

/** Starts a damaged node, with `rejoinIfCorrupt` if its LevelDB does not open. */
async function startDamaged(victim: NodeProcess): Promise<void> {
  try {
    await victim.start()
  } catch (error) {
    if (!(error instanceof StartFailedError) || error.code !== 'CORRUPTION') throw error
    victim.options = { ...victim.options, rejoinIfCorrupt: true }
    await victim.start()
  }
}

/** Kills a node when it sets its state database aside, and once more when it has started to continue the repair. */
async function killDuringRepair({ damages }: FaultContext, victim: NodeProcess): Promise<void> {
  const setAside = `${stateOf(victim)}.corrupt`
  let killed: Promise<void> | undefined
  // Polling could miss a repair, which is short.
  const watcher = watch(victim.options.location, () => {
    if (existsSync(setAside)) killed ??= victim.kill()
  })
  // No repair follows if a compaction had read the block before it was damaged, and then deleted its table.
  const { discarded } = damages
  const isOver = () => killed !== undefined || damages.discarded > discarded
  await until(isOver, `${victim.id} sets its state aside`).finally(() => watcher.close())
  if (killed === undefined) return
  await killed
  if (existsSync(setAside)) damages.killsDuringRepair++
  await victim.start()
  await victim.kill()
  if (existsSync(setAside)) damages.killsDuringRepair++
  await victim.start()
}

/** Has the damage found by reads or a check, and waits for the repair. */
async function findAndRepair(context: FaultContext, victim: NodeProcess, damage: Damage, isRead: boolean) {
  const { cluster, operator, checks, coldKeys, damages } = context
  if (isRead) {
    await tryToLead(context, victim)
    const [outdated] = await coldKeys.findOutdated(operator.kv)
    if (outdated !== undefined) throw new Error(outdated)
  }
  const isFound = async () => {
    // The response follows all events that the process has sent so far.
    await victim.status()
    return victim.corruptions.length > 0
  }
  const isFoundByRead = await isFound()
  await untilReported(async () => (await checks.run()).outcome !== 'incomplete', 'a complete check')
  if (await isFound()) damages[isFoundByRead ? 'foundByRead' : 'foundByCheck']++
  else if (await damage.isLive()) throw new Error('The check did not find the damage')
  else damages.discarded++
  await cluster.waitUntilHealthy()
}

/** With `isCompacted`, LevelDB tries to compact the damaged table before the node starts. */
function damageFault(hazards: string, inflict: Inflict, { isCompacted = false, isKilled = false } = {}): Fault {
  return {
    hazards,
    needs: 'cold-keys',
    async run(context) {
      const { cluster, random, operator, checks, coldKeys } = context
      const holders = new Set(operator.cluster.groups().flatMap(({ members, shards }) => (shards > 0 ? members : [])))
      const victim = random.pick(cluster.nodes.filter(({ id }) => holders.has(id)))
      const isRunning = isKilled || (!isCompacted && random.chance(0.5))
      // Closing flushes the state, and the restart empties the caches.
      await victim.close()
      await writeTables(stateOf(victim))
      if (isRunning) await victim.start()
      let description = 'nothing'
      try {
        checks.damagedNode = victim.id
        const damage = await inflict(context, victim)
        description = damage.description
        if (isCompacted) await compactTables(stateOf(victim))
        if (!isRunning) await startDamaged(victim)
        await Promise.all([
          isKilled && killDuringRepair(context, victim),
          findAndRepair(context, victim, damage, random.chance(0.75)),
        ])
        await untilReported(() => tryToLead(context, victim), `${victim.id} leads its groups`)
        const [outdated] = await coldKeys.findOutdated(operator.kv)
        if (outdated !== undefined) throw new Error(`The repair was incomplete: ${outdated}`)
        // A node sets its data aside only twice, unless an operator deletes the copies.
        for (const { path } of await listSetAside(victim.options.location)) await rm(path, { recursive: true })
      } catch (error) {
        const when = `while ${victim.id} was ${isRunning ? 'running' : 'stopped'}`
        throw new Error(`After damage to ${description} ${when}: ${messageOf(error)}\n${await cluster.describe()}`)
      }
    },
  }
}

export const damageFaults = {
  'flip-value': damageFault('d5 D2', flipInValue),
  'flip-key': damageFault('d5 D2', flipInKey),
  'flip-key-compact': damageFault('d5 D2', flipInKey, { isCompacted: true }),
  'flip-index': damageFault('d5 D2', flipInBlock('index')),
  'flip-filter': damageFault('d5 D2', flipInBlock('filter')),
  'flip-key-kill': damageFault('d5 p1', flipInKey, { isKilled: true }),
  'flip-log': damageFault('d6 D2', flipInLog),
  'delete-table': damageFault('d10 D2', deleteTable),
} satisfies Record<string, Fault>

/**
 * Takes the snapshots of a plan while faults are active, and checks them, as well as those of read-only transactions.
 *
 * - P1: Every read shows the state at the index of its group's pin, with the prepared writes of the transactions that
 *   have committed by then. The only alternative is a retryable error.
 * - P2: The cursor divides each key's writes into those that the snapshot shows, and the later ones.
 * - B2 and B3 (backups.ts) hold for snapshots as for backups.
 *
 * To expose inconsistent snapshots, the groups receive their pins at different times.
 */

import { isDeepStrictEqual } from 'node:util'
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { QuorateError } from '../../../src/base/errors.js'
import { pause } from '../../../src/base/waiting.js'
import { mapKey } from '../../../src/cluster/map-keeper.js'
import type { KeyValue } from '../../../src/kv/kv.js'
import type { Snapshot } from '../../../src/kv/snapshot.js'
import { decodeSnapshotId, type SnapshotDescription } from '../../../src/kv/snapshots/source.js'
import type { Node } from '../../../src/node/node.js'
import { shardOfLatin1 } from '../../../src/protocol/keys/sharding.js'
import { PinAction, readPinStep } from '../../../src/protocol/messages/pin-protocol.js'
import { OperationSender } from '../../../src/shard/client/operation-sender.js'
import { ClusterSnapshots } from '../../../src/shard/client/pins/cluster-snapshots.js'
import { decodeCursor } from '../../../src/shard/client/watch-cursor.js'
import type { ViolationCode } from '../../violation.js'
import { type BackedUpValue, expectedBackup } from '../checks/backup-contents.js'
import type { TransactionLedger } from '../checks/transaction-calls.js'
import type { PlannedSnapshot } from '../plan.js'
import type { Seams } from '../seams.js'
import { describeError } from '../simulated-node.js'
import type { SimulatedProcess } from '../world.js'
import type { BackupsEnvironment, NodeBackups } from './backups.js'

export interface SnapshotsEnvironment extends BackupsEnvironment {
  readonly backups: NodeBackups
  readonly ledger: TransactionLedger
}

const readRounds = 3

export class NodeSnapshots {
  readonly #environment: SnapshotsEnvironment
  /** For each pin id, the index in each group that has confirmed it, including those that are only homes. */
  readonly #confirmed = new Map<string, Map<number, number>>()
  #isStopped = false

  constructor(environment: SnapshotsEnvironment, seams: Seams) {
    this.#environment = environment
    const { world, plan, backups, home } = environment
    const random = world.stream('pins')
    const confirmed = this.#confirmed
    seams.replace(OperationSender, 'send', (send) => {
      return function (operation, options) {
        const step = operation.kind === 'pin' ? readPinStep(operation.request.payload) : undefined
        if (step?.action === PinAction.confirm)
          for (const { id } of step.pins)
            confirmed.set(id, (confirmed.get(id) ?? new Map()).set(operation.group, step.index))
        if (step?.action !== PinAction.begin || step.holdMs === 0 || world.current === null || !plan.snapshots?.length)
          return send.call(this, operation, options)
        const delayMs = random.chance(0.1) ? random.integer(100, 300) : random.integer(0, 40)
        return pause(world.current, delayMs, options.signal).then(() => send.call(this, operation, options))
      }
    })
    const onTaken = this.#onTaken.bind(this)
    seams.replace(ClusterSnapshots, 'take', (take) => {
      return async function (...parameters) {
        const startUs = world.nowUs
        const source = await take.apply(this, parameters)
        onTaken(startUs, source.description)
        return source
      }
    })
    for (const planned of plan.snapshots ?? [])
      world.schedule(planned.atUs, () => {
        const { process, node } = home(planned.client)
        if (this.#isStopped || process === null || node === null) return
        process.complete(0, () => backups.track(process, this.#run(planned, node, process)))
      })
  }

  stop(): void {
    this.#isStopped = true
  }

  #indexesOf({ id, pins }: SnapshotDescription): ReadonlyMap<number, number> {
    return this.#confirmed.get(id) ?? new Map(pins.map(([group, index]) => [group, index]))
  }

  /** A commit in a group without a pin counts if it was made before the snapshot was requested. */
  #expected(description: SnapshotDescription, startUs: number): Map<string, BackedUpValue> {
    const { checker, plan } = this.#environment
    return expectedBackup(checker, this.#indexesOf(description), plan.shards, { name: 'snapshot', startUs })
  }

  #onTaken(startUs: number, description: SnapshotDescription): void {
    const { backups, ledger, checker } = this.#environment
    const barriers = this.#indexesOf(description)
    backups.points.push({ name: `The snapshot from ${startUs} µs`, startUs, barriers })
    const state = new Map([...this.#expected(description, startUs)].map(([key, { value }]) => [key, value]))
    ledger.snapshots.push({ startUs, state })
    checker.reach(barriers.size > 1 ? 'snapshot-of-groups' : 'snapshot-of-group')
    if (barriers.size > description.pins.length) checker.reach('snapshot-with-home')
  }

  async #run({ prefix, openMs, timeoutMs, isDisturbed }: PlannedSnapshot, node: Node, process: SimulatedProcess) {
    const { world, checker, backups, violation, onBackup } = this.#environment
    const startUs = world.nowUs
    let snapshot: Snapshot | undefined
    let isTaken = false
    try {
      if (isDisturbed) backups.disturb(node, process, () => isTaken)
      snapshot = await node.kv.snapshot({ prefix, withCursor: true, timeoutMs })
      isTaken = true
      const all = this.#expected(decodeSnapshotId(snapshot.id), startUs)
      if (prefix === '') onBackup(process.name, startUs, new Map([...all].map(([key, { value }]) => [key, value])))
      const expected = new Map([...all].filter(([key]) => key.startsWith(prefix)))
      for (let round = 0; round < readRounds && !this.#isStopped; round++) {
        await this.#read(snapshot, prefix, expected, process)
        checker.reach('snapshot-read')
        await pause(process, openMs / readRounds)
      }
    } catch (error) {
      const isExcused = error instanceof QuorateError && (error.retryable || error.code === 'CLOSED')
      if (isExcused) checker.reach(`snapshot-error-${error.code}`)
      else if (process.alive) violation('exception', `A snapshot by ${process.name} failed: ${describeError(error)}`)
    } finally {
      isTaken = true
      await snapshot?.close()
    }
  }

  async #read(snapshot: Snapshot, prefix: string, expected: Map<string, BackedUpValue>, process: SimulatedProcess) {
    const { checker, plan, violation } = this.#environment
    const compare = (invariant: ViolationCode, what: string, actual: unknown, correct: unknown) => {
      if (isDeepStrictEqual(actual, correct)) return
      const [has, wanted] = [actual, correct].map((each) => JSON.stringify(each)?.slice(0, 300))
      const pins = JSON.stringify(decodeSnapshotId(snapshot.id).pins)
      violation(invariant, `The snapshot at ${pins} has ${what} as ${has}, but the logs have ${wanted}`)
    }
    const reverse = process.random() < 0.5
    const found: [string, KeyValue][] = []
    for await (const entry of snapshot.scan({ reverse, pageEntries: process.random() < 0.5 ? 3 : 100 }))
      found.push([toLatin1(entry.key), entry])
    if (reverse) found.reverse()
    const entries = new Map(found)
    const { positions, skipped } = decodeCursor(snapshot.cursor)
    const written = [...checker.writes].filter(([key]) => key.startsWith(prefix) && key !== mapKey.toString())
    for (const [key, writes] of written) {
      const [entry, correct] = [entries.get(key), expected.get(key)]
      compare('P1', key, entry && [entry.version, toLatin1(entry.value)], correct && [correct.version, correct.value])
      const shard = shardOfLatin1(key, 0, plan.shards)
      const last = writes.findLast(
        ({ revision }) =>
          revision <= positions.get(shard)! || skipped.some((each) => each.join() === `${shard},${revision}`),
      )
      compare('P2', `the revision of ${key}`, entry?.revision, last?.value === null ? undefined : last?.revision)
    }
    compare(
      'P1',
      'its keys',
      found.map(([key]) => key),
      [...expected.keys()].sort(),
    )
    compare('P1', 'its count', await snapshot.count(), expected.size)
    const keys = written.map(([key]) => key)
    const revisions = (await snapshot.getMany(keys.map(fromLatin1))).map((entry) => entry?.revision)
    compare(
      'P1',
      'its single keys',
      revisions,
      keys.map((key) => entries.get(key)?.revision),
    )
    // The TTL of a transaction's write starts when it is resolved, which may be after the pin.
    const expiring = skipped.length > 0 ? undefined : [...expected].find(([, { expiry }]) => typeof expiry === 'number')
    if (expiring)
      compare('P1', `the TTL of ${expiring[0]}`, await snapshot.ttlMs(fromLatin1(expiring[0])), expiring[1].expiry)
  }
}

/**
 * Runs a transcript, which is a list of commands to a group of cores, each followed by all of its effects. The
 * transcripts in test/raft/transcripts serve as both tests and documentation.
 *
 * 1. Nothing happens without a command. Messages wait until they are delivered, writes wait until they are completed
 *    (except under `writes at once`), and clocks advance only on request.
 * 2. Every effect is printed: messages sent, disk writes, role changes, commits and the results of requests.
 */

import { EventQueue } from '../../../sim/core/event-queue.js'
import { SimulatedLogDisk } from '../../../sim/core/log-disk.js'
import { LogShape } from '../../../sim/core/log-shape.js'
import { scriptedPlan } from '../../../sim/core/plan.js'
import { describeMessage } from '../../../sim/core/trace.js'
import type { MemberId } from '../../../src/base/node-id.js'
import { RaftCore } from '../../../src/raft/core.js'
import {
  type Configuration,
  EntryKind,
  type Message,
  type MessageAfterPersist,
  type Output,
  type PersistWork,
} from '../../../src/raft/types.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { logOf } from './entries.js'

const scripted = scriptedPlan(1, 1, 0)

/** The simulator's disk, with writes that complete when the transcript says so. */
class Disk extends SimulatedLogDisk {
  constructor(id: MemberId, configuration: Configuration) {
    const observer = { stored: () => {}, count: () => {}, committedPrefix: () => new LogShape() }
    super(id, new EventQueue(), new SeededRandom(1), scripted.disk, observer, configuration)
  }

  override store(work: PersistWork): void {
    super.store(work)
  }

  override compact(index: number): void {
    super.compact(index)
  }
}

interface Member {
  readonly id: MemberId
  readonly disk: Disk
  core: RaftCore
  isUp: boolean
  nowMs: number
  appliedIndex: number
  pending: { work: PersistWork | null; messages: readonly MessageAfterPersist[] }[]
}

/** Formats a log, such as `1-3:1 4:2` for three entries of term 1 and one of term 2. */
function describeLog(disk: Disk): string {
  const all = disk.termRuns()
  const runs = all.map(({ term, firstIndex }, position) => {
    const last = (all[position + 1]?.firstIndex ?? disk.lastIndex + 1) - 1
    return `${firstIndex === last ? last : `${firstIndex}-${last}`}:${term}`
  })
  const base = disk.base.index === 0 ? [] : [`(${disk.base.index}:${disk.base.term})`]
  return [...base, ...runs].join(' ') || 'empty'
}

function describeConfiguration({ voters, learners, votersOutgoing }: Configuration): string {
  const parts = [`voters ${voters.join(',') || 'nobody'}`]
  if (votersOutgoing.length > 0) parts.push(`outgoing ${votersOutgoing}`)
  if (learners.length > 0) parts.push(`learners ${learners}`)
  return parts.join(' ')
}

function describeWork({ hardState, reset, truncateFrom, entries }: PersistWork): string {
  const parts: string[] = []
  if (hardState !== null) parts.push(`term ${hardState.term} vote ${hardState.vote ?? 'nobody'}`)
  if (reset !== null)
    parts.push(`log begins after ${reset.index}:${reset.term}${reset.keepsLater ? ' and keeps the rest' : ''}`)
  if (truncateFrom !== null) parts.push(`truncate from ${truncateFrom}`)
  const kinds = { [EntryKind.noop]: 'no-op', [EntryKind.command]: '', [EntryKind.configuration]: 'configuration' }
  if (entries.length > 0)
    parts.push(
      `entries ${entries.map(({ index, term, kind, data }) => `${index}:${term} ${kinds[kind] || Buffer.from(data).toString()}`).join(', ')}`,
    )
  return parts.join('; ')
}

export class Transcript {
  readonly #members = new Map<MemberId, Member>()
  #network: Message[] = []
  #output: string[] = []
  #nextId = 1
  #manual = new Set<MemberId>()
  #initialLogs = new Map<MemberId, number[]>()
  #initialTerms = new Map<MemberId, number>()
  #cutOff = new Set<MemberId>()

  /** Runs a transcript, and returns it with the recorded output replaced by the actual output. */
  static run(text: string): string {
    const transcript = new Transcript()
    const result: string[] = []
    for (const line of text.split('\n')) {
      if (line.startsWith('#') || (line === '' && result.at(-1) !== '')) result.push(line)
      if (!line.startsWith('> ')) continue
      result.push(line, ...transcript.#execute(line.slice(2)), '')
    }
    while (result.at(-1) === '') result.pop()
    return `${result.join('\n')}\n`
  }

  #member(id: string | undefined): Member {
    const member = this.#members.get(id ?? '')
    if (member === undefined) throw new Error(`Unknown replica ${id}`)
    return member
  }

  #execute(command: string): string[] {
    this.#output = []
    const [verb, ...words] = command.split(' ')
    const options = new Map(
      words.filter((word) => word.includes('=')).map((word) => word.split('=') as [string, string]),
    )
    const plain = words.filter((word) => !word.includes('='))
    const list = (name: string): string[] => (options.get(name) ?? '').split(',').filter((id) => id !== '')
    switch (verb) {
      case 'log':
        this.#initialLogs.set(plain[0] as string, plain.slice(1).map(Number))
        break
      case 'term':
        this.#initialTerms.set(plain[0] as string, Number(plain[1]))
        break
      case 'start':
        this.#start(list('voters'), list('learners'), list('joiners'))
        break
      case 'writes':
        // `writes by hand n1`, `writes at once n1`
        if (plain[1] === 'hand') this.#manual.add(plain[2] as string)
        else {
          this.#manual.delete(plain[2] as string)
          this.#settle(this.#member(plain[2]))
        }
        break
      case 'write':
        this.#completeOne(this.#member(plain[0]))
        break
      case 'wait':
        for (const id of plain.slice(1)) this.#tick(this.#member(id), Number(plain[0]))
        break
      case 'timeout': {
        const member = this.#member(plain[0])
        this.#tick(member, member.core.nextTickMs - member.nowMs)
        break
      }
      case 'deliver':
        this.#deliver(plain)
        break
      case 'lose':
        for (const message of this.#take(plain)) this.#output.push(`lost: ${describeMessage(message)}`)
        break
      case 'cut':
        this.#cutOff = new Set(plain)
        break
      case 'heal':
        this.#cutOff = new Set()
        break
      case 'elect':
        this.#elect(this.#member(plain[0]))
        break
      case 'propose':
        this.#step(this.#member(plain[0]), {
          type: 'propose',
          id: this.#nextId++,
          data: new TextEncoder().encode(plain.slice(1).join(' ')),
        })
        break
      case 'read':
        this.#step(this.#member(plain[0]), { type: 'read', id: this.#nextId++, lease: plain[1] === 'lease' })
        break
      case 'configure':
        this.#step(this.#member(plain[0]), {
          type: 'configure',
          id: this.#nextId++,
          voters: list('voters'),
          learners: list('learners'),
        })
        break
      case 'transfer':
        this.#step(this.#member(plain[0]), { type: 'transfer', id: this.#nextId++, to: plain[1] ?? null })
        break
      case 'compact': {
        const member = this.#member(plain[0])
        member.disk.compact(Number(plain[1]))
        this.#step(member, { type: 'compacted', index: Number(plain[1]) })
        break
      }
      case 'install':
        this.#install(this.#member(plain[0]), this.#member(plain[1]))
        break
      case 'crash':
        this.#member(plain[0]).isUp = false
        this.#member(plain[0]).pending = []
        break
      case 'restart': {
        const member = this.#member(plain[0])
        member.isUp = true
        member.core = this.#createCore(member)
        this.#settle(member)
        break
      }
      case 'state':
        for (const member of this.#members.values()) this.#output.push(this.#describe(member))
        break
      case 'messages':
        this.#output.push(...this.#network.map((message) => describeMessage(message)))
        break
      default:
        throw new Error(`Unknown command: ${command}`)
    }
    return this.#output.length > 0 ? this.#output : ['ok']
  }

  #start(voters: string[], learners: string[], joiners: string[]): void {
    const configuration = { voters, learners, votersOutgoing: [] }
    for (const id of [...voters, ...learners, ...joiners]) {
      const disk = new Disk(id, joiners.includes(id) ? { voters: [], learners: [], votersOutgoing: [] } : configuration)
      const terms = this.#initialLogs.get(id) ?? []
      const hardState = { term: this.#initialTerms.get(id) ?? terms.at(-1) ?? 0, vote: null }
      disk.store({ sequence: 0, hardState, reset: null, truncateFrom: null, entries: logOf(terms) })
      const member: Member = {
        id,
        disk,
        core: undefined as unknown as RaftCore,
        isUp: true,
        nowMs: 0,
        appliedIndex: 0,
        pending: [],
      }
      this.#members.set(id, member)
      member.core = this.#createCore(member)
    }
  }

  #createCore(member: Member): RaftCore {
    const { disk, id, appliedIndex, nowMs } = member
    return new RaftCore({
      id,
      configurations: disk.configurations(),
      hardState: disk.hardState,
      terms: disk.termRuns(),
      lastIndex: disk.lastIndex,
      snapshotIndex: disk.base.index,
      snapshotTerm: disk.base.term,
      commitIndex: appliedIndex,
      nowMs,
      ...scripted.host.limits,
      random: () => 0.5,
    })
  }

  #tick(member: Member, durationMs: number): void {
    member.nowMs += durationMs
    this.#step(member, { type: 'tick', nowMs: member.nowMs })
  }

  #step(member: Member, input: Parameters<RaftCore['step']>[0]): void {
    if (!member.isUp) throw new Error(`${member.id} is down`)
    const { role, term, commitIndex } = member.core
    member.core.step(input)
    if (member.core.role !== role || member.core.term !== term)
      this.#output.push(`${member.id} is ${member.core.role} of term ${member.core.term}`)
    if (member.core.commitIndex !== commitIndex) this.#output.push(`${member.id} commits ${member.core.commitIndex}`)
    this.#settle(member)
  }

  #settle(member: Member): void {
    while (member.core.dirty) this.#handle(member, member.core.drain())
    if (member.appliedIndex < member.core.commitIndex) {
      member.appliedIndex = member.core.commitIndex
      member.core.step({ type: 'applied', index: member.appliedIndex })
    }
    while (!this.#manual.has(member.id) && member.pending.length > 0) this.#completeOne(member)
  }

  #handle(member: Member, output: Output): void {
    const print = (description: string): void => void this.#output.push(`${member.id} ${description}`)
    for (const { id, index, term } of output.accepted) print(`accepts request ${id} at ${index}:${term}`)
    for (const { id, reason } of output.rejected) print(`rejects request ${id}: ${reason}`)
    for (const { id, index } of output.reads) print(`confirms read ${id} at ${index}`)
    for (const { id } of output.configured)
      print(`completes request ${id}: ${describeConfiguration(member.core.configuration)}`)
    for (const { id } of output.transferred) print(`completes request ${id}: ${member.core.leader} leads`)
    if (output.install !== null)
      print(`needs a snapshot up to ${output.install.index}:${output.install.term}, which ${output.install.from} has`)
    for (const message of output.sendNow) this.#send(message)
    for (const { peer, firstIndex, lastIndex } of output.fetch) {
      print(
        `reads ${firstIndex === lastIndex ? firstIndex : `${firstIndex} to ${lastIndex}`} from its disk for ${peer}`,
      )
      member.core.step({
        type: 'fetched',
        peer,
        entries: member.disk.read(firstIndex, lastIndex, Number.POSITIVE_INFINITY),
      })
    }
    if (output.persist !== null) print(`writes ${describeWork(output.persist)}`)
    if (output.persist !== null || output.sendAfterPersist.length > 0)
      member.pending.push({ work: output.persist, messages: output.sendAfterPersist })
  }

  #send(message: Message): void {
    const isLost =
      this.#cutOff.has(message.from) !== this.#cutOff.has(message.to) || !this.#members.get(message.to)?.isUp
    this.#output.push(`${isLost ? 'lost: ' : ''}${describeMessage(message)}`)
    if (!isLost) this.#network.push(message)
  }

  #completeOne(member: Member): void {
    const done = member.pending.shift()
    if (done === undefined) throw new Error(`${member.id} has nothing to write`)
    if (done.work !== null) {
      if (this.#manual.has(member.id)) this.#output.push(`${member.id} has written ${describeWork(done.work)}`)
      member.disk.store(done.work)
      this.#step(member, { type: 'persisted', sequence: done.work.sequence })
    }
    for (const message of done.messages) {
      if (message.to === member.id) this.#step(member, { type: 'message', message })
      else this.#send(message)
    }
  }

  /**
   * Removes and returns the waiting messages that match a link (`n1>n2`, `>n2`, `n1>`) and types. With `first` or
   * `last`, it takes only that one.
   */
  #take(all: string[]): Message[] {
    const words = all.filter((word) => word !== 'last' && word !== 'first')
    const link = words.find((word) => word.includes('>'))?.split('>')
    const types = words.filter((word) => !word.includes('>') && word !== 'all')
    const matches = ({ from, to, type }: Message): boolean =>
      (link === undefined || ((link[0] === '' || link[0] === from) && (link[1] === '' || link[1] === to))) &&
      (types.length === 0 || types.includes(type))
    const matching = this.#network.filter(matches)
    const taken = all.includes('last') ? matching.slice(-1) : all.includes('first') ? matching.slice(0, 1) : matching
    this.#network = this.#network.filter((message) => !taken.includes(message))
    return taken
  }

  /** Delivers the waiting messages. With `all`, it also delivers the messages that they cause, until none is left. */
  #deliver(words: string[]): void {
    do {
      for (const message of this.#take(words)) {
        const member = this.#member(message.to)
        if (member.isUp) this.#step(member, { type: 'message', message })
      }
    } while (words.includes('all') && this.#network.length > 0)
  }

  /** Lets the other replicas' promises to an earlier leader expire, and makes this replica campaign. */
  #elect(member: Member): void {
    for (const other of this.#members.values()) {
      if (!other.isUp || other === member || other.core.role === 'leader') continue
      other.nowMs += 100
      other.core.step({ type: 'tick', nowMs: other.nowMs })
    }
    this.#tick(member, member.core.nextTickMs - member.nowMs)
    this.#deliver(['all'])
  }

  #install(member: Member, source: Member): void {
    const index = source.appliedIndex
    member.appliedIndex = index
    this.#step(member, {
      type: 'restored',
      index,
      term: source.core.termAt(index)!,
      configuration: source.core.configurationAt(index)!,
    })
  }

  #describe({ id, core, disk, isUp, appliedIndex }: Member): string {
    const { term, vote } = disk.hardState
    if (!isUp) return `${id} down      disk: term ${term} vote ${vote ?? 'nobody'} log ${describeLog(disk)}`
    const status = core.status()
    return `${id} ${core.role.padEnd(9)} term ${core.term} leader ${core.leader ?? 'nobody'} commit ${core.commitIndex} applied ${appliedIndex} last ${core.lastIndex} durable ${status.durableIndex} ${describeConfiguration(core.configuration)}\n   disk: term ${term} vote ${vote ?? 'nobody'} log ${describeLog(disk)}`
  }
}

/**
 * Tests the bootstrap protocol in simulated time, while initial members restart and lose their data directories.
 * Directories are in-memory objects, and the network drops and delays messages.
 */
import { expect } from 'chai'
import { protocol } from '../../../src/base/protocol.js'
import { Bindings } from '../../../src/cluster/bootstrap/bindings.js'
import { BootstrapProtocol, deriveClusterId } from '../../../src/cluster/bootstrap/bootstrap.js'
import type { BootstrapRecord } from '../../../src/engine/storage/metadata/identity.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { newSeed } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'

interface Folder {
  readonly incarnation: number
  readonly bindings: Map<string, number>
  listId: string
  /** The cluster that it takes part in, and as what. */
  clusterId: string | null
  protocolVersion?: number
  role: 'waiting' | 'founder' | 'joined'
}

const unknownCluster = new Uint8Array(8)
const noMap = Buffer.from('map')

class World {
  readonly runtime: SimulatedRuntime
  readonly network: MemoryNetwork
  readonly random: SeededRandom
  readonly ids: readonly string[]
  readonly folders = new Map<string, Folder>()
  /** Folders that are gone. */
  readonly lost: { readonly id: string; readonly folder: Folder }[] = []
  /** Founders that the cluster has let go. */
  readonly removed = new Set<string>()
  /** The server side of the protocol in each node's latest process. */
  readonly servers = new Map<string, Bindings>()
  readonly #stops = new Map<string, () => void>()

  constructor(seed: number, count: number, faults = {}) {
    this.runtime = new SimulatedRuntime({ seed })
    this.random = new SeededRandom(seed, 'founding')
    // Nobody is told of a death: what a dead process has said may still be believed.
    this.network = new MemoryNetwork({ runtime: this.runtime, seed, faults, peerStates: false })
    this.ids = Array.from({ length: count }, (_, at) => `n${at + 1}`)
  }

  /** Starts a node's process on its folder, a new one if it has none. */
  async start(id: string, listId = 'list'): Promise<void> {
    if (this.#stops.has(id)) return
    const { runtime } = this
    let directory = this.folders.get(id)
    if (directory === undefined) {
      const incarnation = this.random.integer(1, 0x7fffffff)
      directory = { incarnation, bindings: new Map(), listId, clusterId: null, role: 'waiting' }
      this.folders.set(id, directory)
    }
    const own = directory
    if (own.role === 'waiting') own.listId = listId
    const messenger = new Messenger({
      transport: this.network.transport(id),
      runtime,
      clusterId: unknownCluster,
      nodeId: id,
      openMethods: ['found', 'agree'],
    })
    const ending = new AbortController()
    let isDeciding = false
    const foundation = (): BootstrapRecord | null =>
      own.role === 'founder' ? { listId: own.listId, map: noMap } : null
    const bindings = new Bindings({
      nodeId: id,
      waiting: () =>
        own.role === 'waiting'
          ? { listId: own.listId, directoryId: own.incarnation, firstDirectoryId: asker.firstDirectoryId }
          : null,
      isPersisting: () => isDeciding,
      isJoining: () => false,
      clusterId: () => own.clusterId!,
      protocolVersion: () => own.protocolVersion ?? protocol.oldest,
      bootstrapRecord: foundation,
      listId: () => own.listId,
      directoryIdOf: () => 0,
      binding: (founder) => own.bindings.get(founder),
      bind: async (founder, incarnation) => {
        await this.#write()
        if (!ending.signal.aborted) own.bindings.set(founder, incarnation)
      },
      map: () => Buffer.from(own.clusterId!),
      nodes: () => this.present.map((each) => ({ id: each, address: each })),
      onPeerSeen: () => {},
      shareBackup: () => false,
      onListMismatch: () => {},
    })
    const asker: BootstrapProtocol = new BootstrapProtocol({
      runtime,
      messenger,
      bindings,
      listId: own.listId,
      nodeId: id,
      directoryId: own.incarnation,
      signal: ending.signal,
      onRefused: () => {},
      initialMembers: this.ids.map((each) => ({ id: each, address: each })),
    })
    this.servers.set(id, bindings)
    messenger.handle('found', (from, request) => bindings.handleFound(from.address, request))
    messenger.handle('agree', (from, request) => bindings.handleAgree(from.address, request))
    this.#stops.set(id, () => {
      ending.abort(new Error('killed'))
      this.network.crash(id)
      void messenger.close()
    })
    await messenger.open()
    if (own.role !== 'waiting') return
    asker.run().then(
      async (outcome) => {
        isDeciding = true
        await this.#write()
        if (ending.signal.aborted) return
        if (outcome.kind === 'known') {
          own.clusterId = Buffer.from(outcome.map).toString()
          own.role = 'joined'
        } else if (outcome.kind === 'bootstrapped') {
          own.clusterId = outcome.clusterId
          own.protocolVersion = outcome.protocolVersion
          own.role = 'founder'
        } else own.listId = outcome.record.listId
        isDeciding = false
      },
      () => {},
    )
  }

  get present(): readonly string[] {
    return this.ids.filter((id) => !this.removed.has(id))
  }

  /** Takes a founder out of the cluster that there is by now. */
  remove(id: string): void {
    this.wipe(id)
    this.removed.add(id)
  }

  #write(): Promise<void> {
    return new Promise((resolve) => this.runtime.schedule(this.random.integer(1, 20), resolve))
  }

  kill(id: string): void {
    this.#stops.get(id)?.()
    this.#stops.delete(id)
  }

  wipe(id: string): void {
    this.kill(id)
    const directory = this.folders.get(id)
    if (directory !== undefined) this.lost.push({ id, folder: directory })
    this.folders.delete(id)
  }

  /** Throws when there are two clusters, or a founder that may vote twice. */
  check(): void {
    const clusters = new Set([...this.folders.values()].flatMap(({ clusterId }) => clusterId ?? []))
    expect([...clusters], `clusters of seed ${this.runtime.seed}`).to.have.length.at.most(1)
    for (const [id, { role, bindings }] of this.folders) {
      if (role !== 'founder') continue
      // Without a binding, it would accept any later directory of that member.
      const unbound = this.present.filter((other) => other !== id && !bindings.has(other))
      expect(unbound, `members that ${id} has not bound, seed ${this.runtime.seed}`).to.deep.equal([])
    }
    for (const { id, folder: directory } of this.lost) {
      if (directory.role !== 'founder' || this.folders.get(id)?.role !== 'founder') continue
      // It comes back as who it was: only if nobody who is still there can have relied on the folder that is lost.
      const relied = [...this.folders].filter(
        ([other, { role, bindings }]) =>
          other !== id && role === 'founder' && bindings.get(id) === directory.incarnation,
      )
      expect(
        relied.map(([other]) => other),
        `${id} votes twice, seed ${this.runtime.seed}`,
      ).to.deep.equal([])
    }
  }

  async end(): Promise<void> {
    for (const id of this.ids) this.kill(id)
    await this.runtime.advance(1000)
  }
}

describe('bootstrap', () => {
  it('derives the cluster id from the list and the first member, and a new id after all are wiped', async () => {
    const world = new World(1, 3)
    const ids: (string | null)[] = []
    for (let round = 0; round < 2; round++) {
      for (const id of world.ids) await world.start(id)
      await world.runtime.advance(2000)
      const { incarnation, clusterId } = world.folders.get('n1')!
      expect(clusterId).to.equal(deriveClusterId('list', incarnation))
      for (const id of world.ids) expect(world.folders.get(id)).to.include({ role: 'founder', clusterId })
      ids.push(clusterId)
      for (const id of world.ids) world.wipe(id)
    }
    expect(ids[0]).not.to.equal(ids[1])
    await world.end()
  })

  it('adopts the cluster id of an active member whose directory 0.1.0-preview wrote', async () => {
    const world = new World(2, 3)
    world.folders.set('n2', { incarnation: 7, bindings: new Map(), listId: 'list', clusterId: 'list', role: 'founder' })
    for (const id of world.ids) await world.start(id)
    await world.runtime.advance(2000)
    for (const id of world.ids) expect(world.folders.get(id)).to.include({ role: 'founder', clusterId: 'list' })
    await world.end()
  })

  it('takes the decided protocol version, even if another peer reports an earlier one', async () => {
    const world = new World(2, 3)
    const active = { listId: 'list', clusterId: 'list', role: 'founder' } as const
    world.folders.set('n1', { ...active, incarnation: 10, bindings: new Map(), protocolVersion: protocol.oldest + 1 })
    world.folders.set('n2', { ...active, incarnation: 20, bindings: new Map() })
    for (const id of world.ids) await world.start(id)
    await world.runtime.advance(2000)
    expect(world.folders.get('n3')).to.include({ role: 'founder', protocolVersion: protocol.oldest + 1 })
    await world.end()
  })

  it('stops waiting for an initial member that was removed, even the first one', async () => {
    for (const gone of ['n1', 'n2']) {
      const world = new World(4, 3)
      const late = 'n3'
      const { incarnation } = await (async () => {
        await world.start(late)
        return world.folders.get(late)!
      })()
      for (const id of ['n1', 'n2']) await world.start(id)
      // It dies before it has heard that the others take part.
      const isFounded = () => ['n1', 'n2'].every((id) => world.folders.get(id)!.role === 'founder')
      while (!isFounded()) {
        await world.runtime.advance(1)
        if (world.folders.get('n1')!.role === 'founder') world.kill(late)
      }
      expect(world.folders.get(late)!.role).to.equal('waiting')
      world.remove(gone)
      await world.start(late)
      await world.runtime.advance(2000)
      expect(world.folders.get(late)).to.include({ role: 'founder', incarnation })
      world.check()
      await world.end()
    }
  })

  it('waits until all members have the same list', async () => {
    const world = new World(3, 3)
    for (const id of world.ids) await world.start(id, id === 'n3' ? 'other' : 'list')
    await world.runtime.advance(5000)
    for (const id of world.ids) expect(world.folders.get(id)).to.include({ role: 'waiting' })
    for (const id of ['n1', 'n2']) {
      world.kill(id)
      await world.start(id, 'other')
    }
    await world.runtime.advance(2000)
    for (const id of world.ids) expect(world.folders.get(id)).to.include({ role: 'founder' })
    await world.end()
  })

  it('keeps the binding of a new directory when a request from the lost one arrives late', async () => {
    const world = new World(5, 3)
    await world.start('n1')
    world.network.setLink('n2', 'n1', { minDelayMs: 3000, maxDelayMs: 3000 })
    await world.start('n2')
    await world.runtime.advance(10)
    world.wipe('n2')
    world.network.setLink('n2', 'n1', undefined)
    await world.start('n2')
    await world.runtime.advance(2000)
    world.kill('n2')
    await world.runtime.advance(2000)
    expect(world.folders.get('n1')!.bindings.get('n2')).to.equal(world.folders.get('n2')!.incarnation)
    await world.end()
  })

  it('keeps the binding of a new directory when a response from the lost one arrives late', async () => {
    const world = new World(5, 3)
    await world.start('n1')
    const late = world.servers.get('n1')!.bindResponder('n2', async () => {
      await world.runtime.sleep(2000)
      return { kind: 'waiting', nodes: [], directoryId: 20, firstDirectoryId: 0, protocolVersion: 1 }
    })
    await world.start('n2')
    expect(await world.runtime.settle(late)).to.equal(null)
    expect(world.folders.get('n1')!.bindings.get('n2')).to.equal(world.folders.get('n2')!.incarnation)
    await world.end()
  })

  it('lets a late member recognize the lost directory of a member that was active before it', async () => {
    const world = new World(9, 3)
    const active = { listId: 'list', clusterId: 'list', role: 'founder' } as const
    world.folders.set('n1', { ...active, incarnation: 10, bindings: new Map([['n2', 20]]) })
    world.folders.set('n2', { ...active, incarnation: 20, bindings: new Map([['n1', 10]]) })
    // n3 learns the decision from n1 long before it hears from n2.
    world.network.setLink('n2', 'n3', { minDelayMs: 400, maxDelayMs: 400 })
    for (const id of world.ids) await world.start(id)
    await world.runtime.advance(2000)
    expect(world.folders.get('n3')).to.include({ role: 'founder' })
    world.remove('n1')
    world.wipe('n2')
    await world.start('n2')
    await world.runtime.advance(2000)
    expect(world.folders.get('n2')).to.include({ role: 'joined' })
    await world.end()
  })

  it('completes when two members have each bound a lost directory of the other', async () => {
    const world = new World(6, 2)
    const waiting = { listId: 'list', clusterId: null, role: 'waiting' } as const
    world.folders.set('n1', { ...waiting, incarnation: 11, bindings: new Map([['n2', 20]]) })
    world.folders.set('n2', { ...waiting, incarnation: 21, bindings: new Map([['n1', 10]]) })
    for (const id of world.ids) await world.start(id)
    await world.runtime.advance(2000)
    for (const id of world.ids) expect(world.folders.get(id)).to.include({ role: 'founder' })
    await world.end()
  })

  it('lets a member that lost its directory while it waited recognize the later loss of another', async () => {
    const world = new World(7, 3)
    for (const id of ['n1', 'n2']) await world.start(id)
    await world.runtime.advance(2000)
    world.wipe('n1')
    for (const id of world.ids) await world.start(id)
    await world.runtime.advance(2000)
    for (const id of world.ids) expect(world.folders.get(id)).to.include({ role: 'founder' })
    world.remove('n3')
    world.wipe('n2')
    await world.start('n2')
    await world.runtime.advance(2000)
    expect(world.folders.get('n2')).to.include({ role: 'joined' })
    await world.end()
  })

  it('activates the last member although another fails as soon as a majority is active', async () => {
    let lateMembers = 0
    for (let seed = 0; seed < sized(12, 40); seed++) {
      const world = new World(seed, 3, { maxDelayMs: 5, dropProbability: 0.1 })
      const active = () => world.ids.filter((id) => world.folders.get(id)!.role === 'founder')
      for (const id of world.ids) await world.start(id)
      while (active().length < 2) await world.runtime.advance(10)
      if (active().length === 2) lateMembers++
      world.kill(world.random.pick(active()))
      await world.runtime.advance(10_000)
      expect(active(), `seed ${seed}`).to.deep.equal(world.ids)
      await world.end()
    }
    expect(lateMembers).to.be.greaterThan(0)
  })

  it('hazards p5, D5.45: restarts and lost directories never create two clusters or let a member vote twice', async () => {
    const seed = newSeed()
    const faults = {
      maxDelayMs: 5,
      dropProbability: 0.05,
      repeatProbability: 0.1,
      reorderProbability: 0.1,
      reorderMaxMs: 400,
    }
    const reached = { founded: 0, joined: 0, again: 0 }
    for (let run = 0; run < sized(60, 300); run++) {
      const world = new World((seed + run) >>> 0, 2 + (run % 3), faults)
      const { random } = world
      for (const id of world.ids) await world.start(id)
      // Mostly one disk is lost again and again, the first founder's above all, and the others only restart.
      const unlucky = random.pick(['n1', 'n1', random.pick(world.ids), null])
      for (let step = 0; step < 12; step++) {
        await world.runtime.advance(random.pick([5, 30, 100]))
        world.check()
        const id = random.pick(world.present)
        const isFounded = world.present.some((each) => each !== id && world.folders.get(each)?.role === 'founder')
        if (isFounded && world.present.length > 2 && random.chance(0.05)) {
          world.remove(id)
          continue
        }
        if ((unlucky === null || id === unlucky) && random.chance(0.6)) world.wipe(id)
        else world.kill(id)
        if (random.chance(0.7)) await world.start(id)
      }
      for (const id of world.present) await world.start(id)
      const roles = () => world.present.map((id) => world.folders.get(id)!.role)
      for (let waited = 0; waited < 60 && roles().includes('waiting'); waited++) await world.runtime.advance(1000)
      world.check()
      // With all who took part lost, nobody knows that a founder was let go.
      const isKnown = world.removed.size === 0 || roles().some((role) => role !== 'waiting')
      if (isKnown) expect(roles(), `seed ${world.runtime.seed}`).not.to.include('waiting')
      if (roles().includes('joined')) reached.joined++
      else reached.founded++
      if (world.lost.some(({ folder: directory }) => directory.role === 'founder')) reached.again++
      await world.end()
    }
    for (const [what, count] of Object.entries(reached)) expect(count, what).to.be.greaterThan(0)
  })
})

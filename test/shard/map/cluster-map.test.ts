/** Tests the cluster map: building the first one, changing it, encoding it, and routing by it. */
import { decode, encode } from '@msgpack/msgpack'
import { expect } from 'chai'
import { CorruptionError, InvalidArgumentError, RefusedError } from '../../../src/base/errors.js'
import { protocol } from '../../../src/base/protocol.js'
import { timersOf } from '../../../src/base/timers.js'
import { mergeReports } from '../../../src/cluster/balance/move-report.js'
import { ClusterTimers } from '../../../src/cluster/cluster-timers.js'
import type { MapNode } from '../../../src/shard/map/cluster-map.js'
import {
  type BootstrapOptions,
  type ClusterMap,
  protocolVersionOf,
  withVersionAtLeast,
} from '../../../src/shard/map/cluster-map.js'
import { type ListedBootstrapOptions, makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { checkNodeId } from '../../../src/shard/map/map-checks.js'
import { decodeClusterMap, encodeClusterMap } from '../../../src/shard/map/map-codec.js'
import {
  withDrained,
  withNode,
  withoutNode,
  withTimedNode,
  withUndrained,
} from '../../../src/shard/map/node-changes.js'
import { withOwners, withTargets } from '../../../src/shard/map/shard-changes.js'
import { Router } from '../../../src/shard/router.js'
import { fc } from '../../support/fast-check.js'

const nodesOf = (count: number) =>
  Array.from({ length: count }, (_, at) => ({ id: `n${at + 1}`, address: `127.0.0.1:${7001 + at}` }))

const options: fc.Arbitrary<ListedBootstrapOptions> = fc
  .record({
    count: fc.integer({ min: 1, max: 12 }),
    groups: fc.integer({ min: 1, max: 20 }),
    more: fc.nat({ max: 100 }),
    replicas: fc.integer({ min: 1, max: 7 }),
  })
  .map(({ count, groups, more, replicas }) => ({ nodes: nodesOf(count), groups, shards: groups + more, replicas }))

describe('ClusterMap', () => {
  it('S1: gives each shard one owner and each group enough distinct members, and round-trips through its encoding', async () => {
    await fc.assert(
      fc.property(options, (each) => {
        const map = makeClusterMap(each)
        expect(decodeClusterMap(encodeClusterMap(map))).to.deep.equal(map)
        const router = new Router(map)
        const owned = map.groups.flatMap(({ id }) => router.shardsOf(id))
        expect([...owned].sort((a, b) => a - b)).to.deep.equal(Array.from({ length: map.shards }, (_, shard) => shard))
        for (const { id, members } of map.groups) {
          expect(new Set(members).size).to.equal(Math.min(each.replicas!, each.nodes.length))
          for (const member of members) expect(router.addressOf(member)).to.be.a('string')
          for (const shard of router.shardsOf(id)) expect(router.groupOf(shard)).to.equal(id)
          // Balance: shards of groups differ by one at most (S8).
          if (id === 0) expect(router.shardsOf(id)).to.deep.equal([])
          else expect(Math.abs(router.shardsOf(id).length - map.shards / router.dataGroups.length)).to.be.below(1)
        }
      }),
      { numRuns: 200 },
    )
  })

  it('derives the cluster id from the bootstrap options, ignoring the order and addresses of the nodes', () => {
    const base = { nodes: nodesOf(4) }
    const { clusterId } = makeClusterMap(base)
    expect(makeClusterMap({ nodes: nodesOf(4).reverse() })).to.deep.equal(makeClusterMap(base))
    expect(
      makeClusterMap({ nodes: base.nodes.map(({ id }, at) => ({ id, address: `other:${at}` })) }).clusterId,
    ).to.equal(clusterId)
    for (const other of [{ name: 'other' }, { shards: 63 }, { groups: 3 }, { replicas: 2 }]) {
      expect(makeClusterMap({ ...base, ...other }).clusterId, JSON.stringify(other)).not.to.equal(clusterId)
    }
  })

  it('hazard E1.35: rejects invalid options', () => {
    const wrong: Partial<BootstrapOptions>[] = [
      { nodes: [] },
      { nodes: nodesOf(257) },
      { nodes: [...nodesOf(2), { id: 'n1', address: 'elsewhere' }] },
      { nodes: [...nodesOf(2), { id: 'n3', address: '127.0.0.1:7001' }] },
      { nodes: [{ id: '', address: 'x' }] },
      { nodes: [{ id: 'n1', address: '' }] },
      { nodes: [{ id: 'n1', address: 7 as unknown as string }] },
      { groups: 0 },
      { groups: 1.5 },
      { groups: 1025, shards: 2000 },
      { shards: 1, groups: 2 },
      { shards: 4097 },
      { replicas: 0 },
      { replicas: 8 },
      { shards: '64' as unknown as number },
    ]
    for (const each of wrong)
      expect(
        () => makeClusterMap({ ...each, nodes: each.nodes ?? nodesOf(3) }),
        JSON.stringify(each).slice(0, 100),
      ).to.throw(InvalidArgumentError)
    for (const id of ['', 'a b', 'a/b', 'a\n', 'x'.repeat(65), 'ü', 7 as unknown as string])
      expect(() => checkNodeId(id), String(id)).to.throw(InvalidArgumentError)
  })

  it('hazard E1.10: rejects malformed encodings and inconsistent maps', async () => {
    const id = '0123456789abcdef'
    const nodes = [
      ['a', 'address of a', 0],
      ['b', 'address of b', 7],
    ]
    const meta = [0, ['a']]
    const good = [id, 5, 8, 3, nodes, [meta, [1, ['a', 'b']]]]
    expect(decodeClusterMap(encode(good))).to.deep.equal({
      clusterId: id,
      epoch: 5,
      shards: 8,
      replicas: 3,
      nodes: [
        { id: 'a', address: 'address of a', directoryId: 0 } satisfies MapNode,
        { id: 'b', address: 'address of b', directoryId: 7 } satisfies MapNode,
      ],
      groups: [
        { id: 0, members: ['a'] },
        { id: 1, members: ['a', 'b'] },
      ],
    })
    const wrong: unknown[] = [
      null,
      {},
      [],
      'map',
      ['xyz', 5, 8, 3, nodes, [meta, [1, ['a']]]],
      [id, 0, 8, 3, nodes, [meta, [1, ['a']]]],
      [id, 5, 0, 3, nodes, [meta, [1, ['a']]]],
      [id, 5, 2 ** 40, 3, nodes, [meta, [1, ['a']]]],
      [id, 5, 8, 0, nodes, [meta, [1, ['a']]]],
      [id, 5, 8, 3, [], [meta, [1, ['a']]]],
      [id, 5, 8, 3, nodes, []],
      [id, 5, 8, 3, nodes, [meta]],
      [id, 5, 8, 3, nodes, [[1, ['a']], meta]],
      [id, 5, 8, 3, nodes, [meta, [0, ['a']]]],
      [id, 5, 8, 3, nodes, [meta, [1, []]]],
      [id, 5, 8, 3, nodes, [meta, [1, ['stranger']]]],
      [id, 5, 8, 3, nodes, [meta, [1, ['a', 'a']]]],
      [id, 5, 8, 3, nodes, [meta, [1, ['a']], [1, ['b']]]],
      [id, 5, 8, 3, [...nodes, ['a', 'elsewhere', 0]], [meta, [1, ['a']]]],
      [id, 5, 8, 3, [['a', 7, 0]], [meta, [1, ['a']]]],
      [id, 5, 8, 3, [['a', 'x', -1]], [meta, [1, ['a']]]],
      [id, 5, 8, 3, nodes, 'groups'],
    ]
    for (const each of wrong)
      expect(() => decodeClusterMap(encode(each)), JSON.stringify(each)).to.throw(CorruptionError)
    const bytes = encode(good)
    for (let length = 0; length < bytes.length; length++)
      expect(() => decodeClusterMap(bytes.subarray(0, length)), `${length} bytes`).to.throw(CorruptionError)
    await fc.assert(
      fc.property(fc.uint8Array({ maxLength: 100 }), (random) => {
        expect(() => decodeClusterMap(random)).to.throw(CorruptionError)
      }),
      { numRuns: 1000 },
    )
  })

  it('keeps the replica count of each group if enough nodes remain, and raises the epoch, when nodes change', async () => {
    const step = fc.record({
      node: fc.nat({ max: 9 }),
      kind: fc.constantFrom('add', 'remove', 'replace', 'move', 'wipe'),
      other: fc.nat({ max: 9 }),
    })
    await fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 5 }),
        fc.integer({ min: 1, max: 4 }),
        fc.array(step, { maxLength: 30 }),
        (replicas, count, steps) => {
          let map = makeClusterMap({ nodes: nodesOf(count), groups: 4, shards: 8, replicas })
          for (const { node, kind, other } of steps) {
            const id = `n${node}`
            const entry = map.nodes.find((each) => each.id === id)
            const before = map
            let next: typeof map | null = null
            if (kind === 'add' && entry === undefined)
              next = withNode(map, { id, address: `new address of ${id}`, directoryId: 9 })
            else if (kind === 'move' && entry !== undefined)
              next = withNode(map, { ...entry, address: `${entry.address}0` })
            else if (kind === 'wipe' && entry !== undefined)
              next = withNode(map, { ...entry, directoryId: entry.directoryId + 1 })
            else if (kind === 'remove' && map.nodes.length > 1) next = withoutNode(map, id, null)
            else if (
              kind === 'replace' &&
              map.nodes.length > 1 &&
              other !== node &&
              map.nodes.some((each) => each.id === `n${other}`)
            )
              next = withoutNode(map, id, `n${other}`)
            if (next === null) continue
            map = next
            expect(map.epoch).to.equal(before.epoch + 1)
            expect(decodeClusterMap(encodeClusterMap(map))).to.deep.equal(map)
            const router = new Router(before)
            expect(router.update(map)).to.equal(true)
            expect(router.update(before)).to.equal(false)
            expect(router.update({ ...map, epoch: map.epoch + 1, clusterId: '0'.repeat(16) })).to.equal(false)
            for (const group of map.groups) {
              expect(group.members.length).to.equal(Math.min(replicas, map.nodes.length))
              const stayed = before.groups
                .find((each) => each.id === group.id)!
                .members.filter((member) => map.nodes.some((each) => each.id === member))
              // Nothing moves that need not.
              expect(group.members).to.include.members(stayed)
            }
          }
        },
      ),
      { numRuns: 200 },
    )
    const alone = withVersionAtLeast(makeClusterMap({ nodes: nodesOf(1) }))
    expect(() => withoutNode(alone, 'n1', null)).to.throw(InvalidArgumentError)
    expect(() => withoutNode(alone, 'n1', 'n2')).to.throw(InvalidArgumentError)
    expect(withoutNode(makeClusterMap({ nodes: nodesOf(2) }), 'n3', null)).to.equal(null)
    expect(withNode(alone, { id: 'n1', address: '127.0.0.1:7001', directoryId: 0 })).to.equal(null)
  })

  it('uses the protocol version that all nodes support, never lowers it, and refuses a release below it', () => {
    const founded = makeClusterMap({ nodes: nodesOf(3) })
    expect(protocolVersionOf(founded)).to.equal(protocol.oldest)
    const latest = (id: string, level: number) => ({
      ...founded.nodes.find((node) => node.id === id)!,
      maxProtocolVersion: level,
    })
    // As a release would do it that speaks more; this one may not be in such a cluster.
    const changed = (map: ClusterMap, id: string, level: number) => withNode(map, latest(id, level))!
    const later = protocol.latest + 1
    const two = changed(changed(founded, 'n1', later), 'n2', later + 1)
    expect(protocolVersionOf(two)).to.equal(protocol.oldest)
    const three = changed(two, 'n3', later)
    expect(protocolVersionOf(three)).to.equal(later)
    expect(decodeClusterMap(encodeClusterMap(three))).to.deep.equal(three)
    expect(protocolVersionOf(withoutNode(two, 'n3', null)!)).to.equal(later)
    expect(protocolVersionOf(withoutNode(three, 'n1', null)!)).to.equal(later)
    expect(() => withNode(three, latest('n1', 1)))
      .to.throw(RefusedError, `is at protocol version ${later}`)
      .with.property('code', 'WRONG_PROTOCOL')
  })

  it('shuts out older members with the first announcement, even if it lists one, and the node is unchanged', () => {
    const first = makeClusterMap({ nodes: nodesOf(2) })
    const own = { ...first.nodes[0]!, maxProtocolVersion: protocol.latest }
    const stored = { ...first, protocolVersion: 3, nodes: [own, { ...first.nodes[1]!, maxProtocolVersion: 3 }] }
    const announced = withNode(stored, own)!
    expect(announced).to.include({ protocolVersion: protocol.oldest, epoch: stored.epoch + 1 })
    expect(withNode(announced, own)).to.equal(null)
  })

  it('preserves the fields of a later release when it is changed', () => {
    const nodes = [
      ['n1', 'one', 0, 1, null, null, null, 'of a node'],
      ['n2', 'two', 0],
    ]
    const plain = [
      '0123456789abcdef',
      5,
      8,
      3,
      nodes,
      [
        [0, ['n1', 'n2'], null, null, 'of the meta group'],
        [1, ['n1'], null, null, 'of a group'],
      ],
      1,
      [300, 60],
      null,
      [1, 3],
      [[2, 1, 4, 0]],
      1,
      -1,
      [[2, 3, 1, 4, 1_700_000_000_000]],
      [['a request', 1]],
      ['a backup', 1],
      null,
      ['n0'],
      [['n1', [0, 1]]],
      1,
    ]
    const map = decodeClusterMap(encode([...plain, 'of all', ['more']]))
    expect(decode(encodeClusterMap(map))).to.deep.equal([...plain, 'of all', ['more']])
    const changed = decode(
      encodeClusterMap(withoutNode(withNode(map, { id: 'n2', address: 'elsewhere', directoryId: 0 })!, 'n2', null)!),
    )
    expect(changed).to.deep.equal([
      ...['0123456789abcdef', 7, 8, 3, [nodes[0]]],
      ...[
        [
          [0, ['n1'], null, null, 'of the meta group'],
          [1, ['n1'], null, null, 'of a group'],
        ],
        protocol.oldest,
        [300, 60],
        null,
        [1, 3],
        [[2, 1, 4, 0]],
        1,
        // Its nodes ask for no more groups than there are.
        null,
        ...plain.slice(-7, -3),
        ['n0', 'n2'],
        ...plain.slice(-2),
        'of all',
        ['more'],
      ],
    ])
  })

  it('keeps a node drained across restarts at any address, until it is undrained', () => {
    const founded = makeClusterMap({ nodes: nodesOf(4) })
    const later = decodeClusterMap(
      encodeClusterMap({
        ...founded,
        nodes: founded.nodes.map((node) => ({ ...node, maxProtocolVersion: 1, unknownFields: ['later'] })),
      }),
    )
    const drained = withDrained(later, 'n1')!
    const moved = withNode(drained, { id: 'n1', address: 'elsewhere', directoryId: 0, maxProtocolVersion: 2 })!
    const [node] = moved.nodes
    expect(node).to.deep.equal({
      ...({ id: 'n1', address: 'elsewhere', directoryId: 0, maxProtocolVersion: 2 } satisfies MapNode),
      isDrained: true,
      unknownFields: ['later'],
    })
    expect(moved.groups).to.deep.equal(drained.groups)
    const back = withUndrained(moved, 'n1')!
    expect(decodeClusterMap(encodeClusterMap(back))).to.deep.equal(back)
    expect(withUndrained(back, 'n1')).to.equal(null)
    expect(withUndrained(back, 'n2')).to.equal(null)
    expect(() => withUndrained(back, 'n5')).to.throw(InvalidArgumentError)
    expect(withDrained(back, 'n1')!.nodes[0]!.isDrained).to.equal(true)
  })

  it('records the latest 500 moves in order, and omits a shard that stayed in its group', () => {
    let map = withTargets(makeClusterMap({ nodes: nodesOf(3), shards: 600 }), [[0, 2]])!
    expect(map).to.not.have.property('moves')
    map = withOwners(map, 1, [[0, 3]], 1000)!
    expect(map).to.not.have.property('moves')
    map = withOwners(map, 2, [[0, 4]], 1000.5)!
    expect(map.moves).to.deep.equal([{ shard: 0, from: 1, to: 2, epoch: 4, endedAtMs: 1000 }])
    // By a clock that is behind.
    map = withOwners(map, 1, [[0, 6]], 900)!
    expect(map.moves!.at(-1)).to.deep.equal({ shard: 0, from: 2, to: 1, epoch: 6, endedAtMs: 900 })
    const cost = { bytes: 5, durationMs: 6, heldMs: 7 }
    const report = { shard: 0, from: 1, to: 2, outcome: 'given-up' as const, ...cost }
    const [before, after] = [950, 2000].map((endedAtMs) => ({ ...report, epoch: endedAtMs, endedAtMs }))
    // The node that made the first move has not heard that it was done.
    const told = [after!, { ...report, epoch: 4, endedAtMs: 990 }, before!]
    expect(mergeReports(map, told)).to.deep.equal([
      before,
      { ...map.moves![0]!, outcome: 'moved', ...cost },
      { ...map.moves![1]!, outcome: 'moved' },
      after,
    ])
    expect(withOwners(map, 1, [[0, 6]], 2000)).to.equal(null)
    const all = Array.from({ length: 300 }, (_, at): [number, number] => [2 * at, 8])
    map = withOwners(map, 2, all, 3000)!
    map = withOwners(
      map,
      1,
      all.map(([shard]) => [shard, 10]),
      3000,
    )!
    expect(map.moves).to.have.length(500)
    expect(map.moves![0]).to.include({ shard: 200, from: 1, to: 2 })
    expect(decodeClusterMap(encodeClusterMap(map))).to.deep.equal(map)
  })

  it('never replaces its timers; without any, it adopts those of a node and tracks the nodes that may differ', () => {
    const timers = { electionTimeoutMs: 300, heartbeatIntervalMs: 60 }
    const others = { electionTimeoutMs: 900, heartbeatIntervalMs: 90 }
    const founded = withVersionAtLeast(makeClusterMap({ nodes: nodesOf(2) }, timers))
    expect(withNode(founded, founded.nodes[0]!, others)).to.equal(null)
    expect(withNode(founded, { id: 'n3', address: 'new', directoryId: 7 }, others))
      .to.deep.include({ timers })
      .and.not.have.property('untimed')
    const old = makeClusterMap({ nodes: nodesOf(2) })
    const taken = withNode(old, old.nodes[0]!, others)!
    expect(taken).to.deep.include({ timers: others, untimed: ['n1', 'n2'], epoch: 2 })
    expect(decodeClusterMap(encodeClusterMap(taken))).to.deep.equal(taken)
    const [router, asked] = [new Router(old), ['n1', 'n2#7']]
    const running = new ClusterTimers(router, others)
    expect(running.isSharedBy(asked)).to.equal(false)
    router.update(taken)
    expect(running.isSharedBy(asked)).to.equal(false)
    const one = withTimedNode(taken, 'n2')!
    router.update(one)
    expect(running.isSharedBy(asked)).to.equal(false)
    expect(running.isSharedBy(['n2#7'])).to.equal(true)
    expect(withTimedNode(one, 'n2')).to.equal(null)
    const all = withTimedNode(one, 'n1')!
    expect(all).to.not.have.property('untimed')
    router.update(all)
    expect(running.isSharedBy(asked)).to.equal(true)
    for (const wrong of [
      { electionTimeoutMs: 0 },
      { heartbeatIntervalMs: 200 },
      { electionTimeoutMs: Number.NaN },
      { heartbeatIntervalMs: '5' as never },
    ])
      expect(() => timersOf({ ...timers, ...wrong }), JSON.stringify(wrong)).to.throw(InvalidArgumentError)
    expect(timersOf({ electionTimeoutMs: 50 })).to.deep.equal({ electionTimeoutMs: 50, heartbeatIntervalMs: 10 })
  })

  it('uses the advertised address of a node until the map has a newer one', () => {
    const map = makeClusterMap({ nodes: nodesOf(2) })
    const router = new Router(map)
    router.recordAdvertised('n2', 'new')
    router.recordAdvertised('stranger', 'nowhere')
    expect(router.addressOf('n2')).to.equal('new')
    expect(router.nodeAt('new')).to.equal('n2')
    expect(router.addressOf('stranger')).to.equal(undefined)
    // Another node's change says nothing about this one.
    router.update(withNode(map, { id: 'n3', address: 'third', directoryId: 1 })!)
    expect(router.addressOf('n2')).to.equal('new')
    router.update(withNode(router.map, { id: 'n2', address: 'newest', directoryId: 0 })!)
    expect(router.addressOf('n2')).to.equal('newest')
  })

  it('keeps a removed node reachable at its last address, so that its groups can commit the removal', () => {
    const router = new Router(makeClusterMap({ nodes: nodesOf(3) }))
    router.recordAdvertised('n2', '127.0.0.1:9000')
    expect(router.update(withoutNode(router.map, 'n2', null)!)).to.equal(true)
    expect(router.map.nodes.map(({ id }) => id)).to.deep.equal(['n1', 'n3'])
    expect(router.addressOf('n2')).to.equal('127.0.0.1:9000')
    expect(router.addressOf('n9')).to.equal(undefined)
    // Of another cluster's map nothing is left.
    router.replace(makeClusterMap({ nodes: nodesOf(1) }))
    expect(router.addressOf('n2')).to.equal(undefined)
  })
})

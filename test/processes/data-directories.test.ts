/**
 * Starts real nodes on the wrong data directory: another node's, another cluster's, an incomplete one, an old copy, or
 * one that is in use. docs/operations/clusters.md states the guarantees.
 */
import { appendFile, cp, open, readdir, rename, rm, stat, truncate } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { type Node, openNode } from '../../src/index.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { tcp } from '../../src/transport/tcp.js'
import { failureOf, until } from '../support/conditions.js'
import { NodeProcess, StartFailedError } from '../support/node-process.js'
import { newSeed } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { ProcessCluster } from './support/process-cluster.js'

/** Returns the error code with which a node process refuses to start. */
async function refusal(node: NodeProcess): Promise<string | null> {
  try {
    await node.start()
  } catch (error) {
    expect(error).to.be.instanceOf(StartFailedError)
    return (error as StartFailedError).code
  }
  await node.kill()
  throw new Error(`${node.id} started on ${node.options.location}`)
}

const damages = ['half', 'bit', 'nothing', 'bit', 'more', 'bit', 'missing'] as const

/** Corrupts one file of a data directory, as a failing disk or a careless user would, and describes the change. */
async function corrupt(location: string, how: (typeof damages)[number], random: SeededRandom): Promise<string> {
  const directory = join(location, random.pick(['log', 'state']))
  const names = (await readdir(directory)).filter((name) => name !== 'LOCK' && name !== 'LOG').sort()
  const name = random.pick(names)
  const file = join(directory, name)
  const { size } = await stat(file)
  if (how === 'half') await truncate(file, size >> 1)
  else if (how === 'nothing') await truncate(file, 0)
  else if (how === 'more') await appendFile(file, random.bytes(random.integer(1, 100)))
  else if (how === 'missing') await rm(file)
  else if (size > 0) {
    const handle = await open(file, 'r+')
    const position = random.integer(0, size - 1)
    const { buffer } = await handle.read(Buffer.alloc(1), 0, 1, position)
    buffer[0]! ^= 1 << random.integer(0, 7)
    await handle.write(buffer, 0, 1, position)
    await handle.close()
  }
  return `${how} in ${file}`
}

describe('data directories', () => {
  let cluster: ProcessCluster
  let client: Node
  /** The last acknowledged version of each key. */
  const acknowledged = new Map<string, number>()

  before(async () => {
    // The tests give the wrong directories mostly to the first machine.
    const chooseThread = (machine: number) => machine === 0
    cluster = await ProcessCluster.open({ size: 3, groups: 2, seed: 1, proxied: false, chooseThread })
    client = await cluster.client()
  })

  beforeEach(async () => {
    await Promise.all(cluster.nodes.filter(({ running }) => !running).map((node) => node.start()))
    await cluster.waitUntilHealthy()
    await write()
  })

  after(() => cluster.close())

  /** Writes each of 20 keys once more. */
  async function write(): Promise<void> {
    const keys = Array.from({ length: 20 }, (_, at) => `key-${at}`)
    await Promise.all(
      keys.map(async (key) => acknowledged.set(key, (await client.kv.put(key, `${key} ${acknowledged.size}`)).version)),
    )
  }

  async function nothingIsLost(): Promise<void> {
    for (const [key, version] of acknowledged) expect((await client.kv.get(key))?.version, key).to.equal(version)
  }

  const second = (of: NodeProcess, changes: Partial<NodeProcess['options']>) =>
    new NodeProcess({ ...of.options, ...changes })

  it('a second process is refused a directory without disturbing its owner, and can open it once that has died', async () => {
    const [first] = cluster.nodes as [NodeProcess]
    const [listen] = (await freeAddresses(1)) as [string]
    const other = second(first, { listen, advertise: first.options.listen })
    expect(await refusal(other)).to.equal('FOLDER_IN_USE')
    await write()
    expect((await first.status()).failure).to.equal(null)
    await first.kill()
    const replacement = second(first, {})
    try {
      await replacement.start()
      await write()
      await nothingIsLost()
    } finally {
      await replacement.kill()
    }
  })

  it("hazard p4: a node refuses another node's directory, and leaves it unchanged", async () => {
    const [one, other] = cluster.nodes as [NodeProcess, NodeProcess]
    await Promise.all([one.close(), other.close()])
    expect(await refusal(second(one, { location: other.options.location }))).to.equal('WRONG_NODE')
    // Swap the directories, as when disks are put back into the wrong machines.
    const aside = join(cluster.directory, 'aside')
    await rename(one.options.location, aside)
    await rename(other.options.location, one.options.location)
    await rename(aside, other.options.location)
    expect(await refusal(second(one, {}))).to.equal('WRONG_NODE')
    expect(await refusal(second(other, {}))).to.equal('WRONG_NODE')
    await rename(one.options.location, aside)
    await rename(other.options.location, one.options.location)
    await rename(aside, other.options.location)
    await Promise.all([one.start(), other.start()])
    await cluster.waitUntilHealthy()
    await nothingIsLost()
  })

  it("hazard p4, d10: a state database with another node's log, or with no log, is refused", async () => {
    const [one, other] = cluster.nodes as [NodeProcess, NodeProcess]
    await Promise.all([one.close(), other.close()])
    const mixed = join(cluster.directory, 'mixed')
    await cp(join(one.options.location, 'log'), join(mixed, 'log'), { recursive: true })
    await cp(join(other.options.location, 'state'), join(mixed, 'state'), { recursive: true })
    expect(await refusal(second(one, { location: mixed }))).to.equal('WRONG_NODE')
    await rm(join(mixed, 'log'), { recursive: true })
    expect(await refusal(second(other, { location: mixed }))).to.equal('WRONG_FOLDER')
    await Promise.all([one.start(), other.start()])
    await cluster.waitUntilHealthy()
    await nothingIsLost()
  })

  it('hazard E1.34, d5, d9, d10: manually changed files are refused or reported as corrupt, with a code and no other effect', async () => {
    const [node, ...others] = cluster.nodes as [NodeProcess, ...NodeProcess[]]
    // Stop all nodes, so that nothing the corrupted node sends can reach the others.
    await Promise.all([node.close(), ...others.map((other) => other.close())])
    const { location } = node.options
    const intact = join(cluster.directory, 'intact')
    await rename(location, intact)
    const seed = newSeed()
    const random = new SeededRandom(seed, 'damage')
    const outcomes: Record<string, number> = {}
    for (let attempt = 0; attempt < sized(1, 3) * damages.length; attempt++) {
      await cp(intact, location, { recursive: true })
      const what = await corrupt(location, damages[attempt % damages.length]!, random)
      const outcome = await node.start().then(
        async () => (await node.status()).failure?.code ?? 'as if nothing had happened',
        (error: unknown) => (error as StartFailedError).code,
      )
      expect(outcome, `seed ${seed}: ${what}`).to.be.oneOf([
        'as if nothing had happened',
        'CORRUPTION',
        'MALFORMED',
        'OPEN_FAILED',
        'WRONG_FOLDER',
      ])
      outcomes[outcome!] = (outcomes[outcome!] ?? 0) + 1
      await node.kill()
      await rm(location, { recursive: true })
    }
    expect(Object.keys(outcomes), `seed ${seed}`).to.have.length.greaterThan(1)
    await rename(intact, location)
    await Promise.all(cluster.nodes.map((each) => each.start()))
    await cluster.waitUntilHealthy()
    await nothingIsLost()
  })

  it('hazard E1.35: invalid options are refused at startup with the reason', async () => {
    const [node] = cluster.nodes as [NodeProcess]
    const nodes = node.options.bootstrap!.nodes!
    const location = join(cluster.directory, 'fresh')
    const open = async (options: Partial<NodeProcess['options']>) => {
      const { id, listen, advertise, bootstrap } = { ...node.options, ...options }
      await (await openNode({ id, location, bootstrap: bootstrap!, transport: tcp({ listen, advertise }) })).close()
    }
    const cases: Partial<NodeProcess['options']>[] = [
      { bootstrap: { nodes: [...nodes, nodes[0]!] } },
      { bootstrap: { nodes: nodes.map(({ id }) => ({ id, address: nodes[0]!.address })) } },
      { bootstrap: { nodes: [] } },
      { bootstrap: { nodes, shards: 0 } },
      { bootstrap: { nodes, groups: -1 } },
      { bootstrap: { nodes, replicas: 2.5 } },
      { id: 'stranger' },
      { id: '../n1' },
      { listen: 'nowhere' },
    ]
    for (const options of cases)
      expect(await failureOf(open(options)), JSON.stringify(options)).to.include({ code: 'INVALID_ARGUMENT' })
    expect(await refusal(second(node, { location, listen: '0.0.0.0:7777' }))).to.equal('INSECURE_LISTEN')
    await nothingIsLost()
  })

  it('hazard d20: a node that is rolled back to an old copy of its directory is detected and excluded, and nothing is lost', async () => {
    const [restored] = cluster.nodes as [NodeProcess]
    const copy = join(cluster.directory, 'copy')
    await restored.close()
    await cp(restored.options.location, copy, { recursive: true })
    await restored.start()
    await cluster.waitUntilHealthy()
    const termsOfOthers = async () =>
      (await cluster.statuses()).flatMap(({ id, groups }) =>
        groups.flatMap(({ group, role, term }) =>
          group > 0 && role === 'leader' && id !== restored.id ? [`${group} ${term}`] : [],
        ),
      )
    // The node acknowledges the following writes and then loses them. The leaders remember its acknowledgements,
    // provided that they are other nodes and do not change.
    for (const group of [1, 2]) await client.cluster.transfer(group, cluster.nodes[1]!.id)
    await until(async () => {
      const before = await termsOfOthers()
      for (let round = 0; round < 5; round++) await write()
      await cluster.waitUntilHealthy()
      const after = await termsOfOthers()
      return after.length === 2 && after.join() === before.join()
    })
    await restored.kill()
    await rm(restored.options.location, { recursive: true })
    await cp(copy, restored.options.location, { recursive: true })
    await restored.start()
    // The status shows the failure only until the replica is replaced, so the test waits for the event.
    await until(() => restored.failures.length > 0, 'it says so')
    expect(restored.failures[0]?.code).to.equal('CORRUPTION')
    await nothingIsLost()
    await write()
    await nothingIsLost()
  })
})

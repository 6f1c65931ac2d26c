/** Tests that a run uses one version of a job, whose releases differ only in a file that its module imports. */
import { existsSync } from 'node:fs'
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { expect } from 'chai'
import { fromItems, fromKv, openOutput, toArray, toKv } from '../../../src/mapreduce/index.js'
import { collect } from '../../integration/views/support.js'
import { until } from '../../support/conditions.js'
import { jobs, RunnerCluster } from '../support/cluster.js'

describe('the versions of a job', () => {
  let directory: string
  let cluster: RunnerCluster
  async function deploy(node: number, unit: string) {
    await mkdir(join(directory, `${node}`), { recursive: true })
    await writeFile(join(directory, `${node}/unit.mjs`), `export default '${unit}'`)
    const module = `import steered from '${jobs['steered']}'
      import unit from './unit.mjs'
      export default { ...steered, map: ({ text }, context) => steered.map({ text: text + unit }, context) }`
    await writeFile(join(directory, `${node}/job.mjs`), module)
  }
  async function open(...units: string[]) {
    directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    for (const [node, unit] of units.entries()) await deploy(node, unit)
    const options = (node: number) => ({ jobs: { steered: pathToFileURL(join(directory, `${node}/job.mjs`)) } })
    cluster = await RunnerCluster.start({ nodes: units.length, workers: 1, options })
  }
  afterEach(() => cluster.close().then(() => rm(directory, { recursive: true })))
  const count = (node: number, steering = {}) => {
    const job = { job: 'steered', input: fromItems(Array(12).fill(' ')), splitBytes: 1, reducers: 1 }
    return cluster.nodes[node]!.runner.run({
      ...job,
      output: toArray(),
      params: { folder: directory, ...steering },
    }).result()
  }

  it('runs the version of the node that starts it, also after its files were replaced', async () => {
    await open('euros', 'cents')
    expect((await count(0)).output.pairs).to.deep.equal([['euros', 12]])
    const { output, warnings } = await count(1)
    expect(output.pairs).to.deep.equal([['cents', 12]])
    expect(warnings).to.deep.equal(['Nodes with another version of the job were not used: node-0'])
    await deploy(0, 'cents')
    const replaced = await count(0)
    expect([replaced.output.pairs, replaced.warnings]).to.deep.equal([[['cents', 12]], []])
  })

  it('starts over when a new task process finds other files', async () => {
    await open('euros')
    const result = count(0, { gates: ['map-5'], faults: { 'map-5-1': 'exit' } })
    await until(() => existsSync(join(directory, 'started-map-5-1')))
    await deploy(0, 'cents')
    await writeFile(join(directory, 'gate-map-5'), '')
    const { output, counters, warnings } = await result
    expect([output.pairs, counters]).to.deep.equal([[['cents', 12]], { records: 12 }])
    expect(warnings.join()).to.match(/started over. No node has the version/)
  })

  it('discards stored parts when a deployment has replaced the last node of its version', async () => {
    await open('euros', 'cents')
    const { kv, runner } = cluster.first
    await kv.put('in/a', 'a')
    await kv.put('in/b', 'b')
    const params = { folder: directory, gates: ['reduce-1'] }
    const keys = { input: fromKv({ prefix: 'in/' }), output: toKv({ prefix: 'out/' }) }
    const job = runner.run({ id: 'units', job: 'steered', params, reducers: 2, ...keys })
    for await (const event of job) if (event.type === 'progress' && event.phase === 'reduce') break
    await runner.close()
    await cluster.nodes.shift()!.messenger.close()
    await writeFile(join(directory, 'gate-reduce-1'), '')
    expect((await cluster.first.runner.job('units').result()).warnings.join()).to.match(/started over/)
    expect(Object.fromEntries(await collect((await openOutput(kv, 'out/')).scan()))).to.deep.equal({
      acents: 1,
      bcents: 1,
    })
  })
})

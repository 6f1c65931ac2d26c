/** Checks the outputs of MapReduce jobs in a rich fixture, and its unfinished jobs. */
import { readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { collect, showAll } from '../../../scripts/fixtures/declarations.js'
import { fromItems, openOutput, toFolder, toKv } from '../../../src/index.js'
import { failureOf } from '../../support/conditions.js'
import type { OpenFixture } from '../support.js'

export function checkJobs(fixture: OpenFixture): void {
  const { outputs, jobs } = fixture.content
  const { pairs, view } = outputs
  const pairsAt = async (prefix: string) => collect((await openOutput(fixture.store.kv, prefix)).scan())

  it('reads the output under a prefix', async () => {
    expect(await pairsAt('outputs/words/')).to.deep.equal(pairs)
    const [key, value] = pairs[0] as [string, number]
    expect(await (await openOutput(fixture.store.kv, 'outputs/words/')).get(key)).to.equal(value)
  })

  it('protects the outputs under a prefix and in a directory, and replaces them on request', async () => {
    const { store } = fixture
    const folder = join(fixture.directory, 'output')
    const job = { job: 'words', input: fromItems(['new']), reducers: 1, engine: 'inline' } as const
    for (const to of [
      (overwrite: boolean) => toKv({ prefix: 'outputs/words/', overwrite }),
      (overwrite: boolean) => toFolder(folder, { overwrite }),
    ]) {
      expect(await failureOf(store.mapReduce({ ...job, output: to(false) }).result())).to.include({
        code: 'OUTPUT_EXISTS',
      })
      expect((await store.mapReduce({ ...job, output: to(true) }).result()).warnings).to.deep.equal([])
    }
    expect(await pairsAt('outputs/words/')).to.deep.equal([['new', 1]])
    expect(await readdir(folder)).to.have.members(['_SUCCESS', 'part-00000'])
    expect(await readFile(join(folder, 'part-00000'), 'utf8')).to.equal('new 1\n')
  })

  if (jobs === undefined) return

  it('returns the result of a job that had ended', async () => {
    const { output } = await fixture.store.job(jobs.endedId).result()
    expect(output).to.have.deep.property('pairs', pairs)
  })

  it('resumes a detached job, which starts over because its release has another protocol version', async () => {
    const { warnings } = await fixture.store.job(jobs.detachedId).result()
    expect(warnings.join()).to.include('The job started over')
    expect(await pairsAt('outputs/resumed/')).to.deep.equal(pairs)
  })

  const { stagedId } = jobs
  if (view && stagedId)
    it('writes the staged output of a job to its view', async () => {
      await fixture.store.job(stagedId).result()
      expect(await showAll(fixture.store.kv.view('{staged}/').scan())).to.deep.equal(view.after)
    })
}

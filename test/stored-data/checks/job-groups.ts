/** Checks the job groups, the settings of queues and the schedules of a rich fixture. */
import { expect } from 'chai'
import { hourMs } from '../../../scripts/fixtures/declarations.js'
import { until } from '../../support/conditions.js'
import type { OpenFixture } from '../support.js'
import { queueAt, work } from './queues.js'

export function checkGroups(fixture: OpenFixture): void {
  const { groups, schedules, savedAtMs } = fixture.content
  if (groups === undefined || schedules === undefined || savedAtMs === undefined) return
  const open = (name: string, hours = 0) => queueAt(fixture, name, savedAtMs + hours * hourMs)

  it('finds the jobs of groups in their states, with their results, ids and settings', async () => {
    const queue = open('deliveries')
    for (const [name, job] of Object.entries(groups.jobs)) expect(await queue.get(job.id), name).to.deep.include(job)
    expect(await queue.result(groups.jobs['ended completed']!.id)).to.equal('delivered')
    expect(await queue.tryAdd('again', { group: 'ordered', id: 'event 3' })).to.equal(false)
    for (const [group, settings] of Object.entries(groups.groupSettings))
      expect(await queue.configuration({ group }), group).to.deep.equal(settings)
    expect(await open('limited').configuration()).to.deep.equal(groups.queueSettings)
  })

  it('runs the jobs of each group in order, once nothing holds the group back', async () => {
    const queue = open('deliveries')
    /** Works until `left` jobs remain, and returns their names with the attempts, by group. */
    const run = async (on: typeof queue, left: number) => {
      const attempts = (await work(on, left)).map(({ data, attempt }) => `${data} ${attempt}`.split(/(?<=^\w+) /))
      const byGroup = Object.entries(Object.groupBy(attempts, ([group]) => group!))
      return Object.fromEntries(byGroup.map(([group, all]) => [group, all!.map(([, rest]) => rest).join(', ')]))
    }
    await queue.add('ordered fourth', { group: 'ordered' })
    const { wide, ...others } = await run(queue, 9)
    expect(others).to.deep.equal({ ordered: 'first 1, second 1, third 1, fourth 1' })
    expect(wide!.split(', ')).to.have.members(['first 1', 'second 1', 'third 1'])

    await queue.configure({ group: 'paused', paused: false })
    await queue.configure({ group: 'throttled', rate: null })
    await queue.retry(groups.jobs['ended dead-lettered']!.id)
    // The claim and the cancelled attempt of the dead worker hold their groups for a month.
    expect(await run(open('deliveries', 24), 3)).to.deep.equal({
      paused: 'first 1, second 1',
      throttled: 'first 1, second 1',
      retried: 'first 2, second 1',
      ended: 'dead-lettered 1',
    })
  })

  it('runs the job of a queue with limits when its pause ends', async () => {
    const queue = open('limited')
    await queue.configure({ paused: false })
    expect((await work(queue, 0)).map(({ data }) => data)).to.deep.equal(['held back'])
  })

  it('lists its schedules, and adds one job for each occurrence of the next day', async () => {
    expect(await open('reports').schedules()).to.deep.equal(schedules.listed)
    const nextMsOf = (name: string) => schedules.listed.find(({ id }) => id === name)!.nextMs
    const queue = open('reports', 24)
    const expected = [
      ...schedules.waitingAtMs.map((atMs) => `changed ${atMs}`),
      `daily ${nextMsOf('daily')}`,
      ...Array.from({ length: 24 }, (_, hours) => `hourly ${nextMsOf('hourly') + hours * hourMs}`),
    ]
    const adding = queue.work(() => expect.fail('The queue is paused'))
    const isAdded = async () => (await queue.schedules()).every(({ nextMs }) => nextMs > savedAtMs + 24 * hourMs)
    await until(isAdded, 'the jobs of all occurrences', 90_000, 50).finally(() => adding.close())
    await queue.configure({ paused: false })
    const jobs = await work(queue, 0)
    expect(jobs.map(({ data, occurrence }) => `${data} ${occurrence!.atMs}`)).to.have.members(expected)
  })
}

/**
 * Tests that this build opens the rich fixture of every release whole, and can use everything in it. Each fixture is
 * opened once. The first check compares all keys, and each later one changes only the keys of its own subject.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { accessOf } from '../../scripts/fixtures/declarations.js'
import { type LocalStore, type Node, openLocal, openNode } from '../../src/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { clockOf } from '../support/release-directories.js'
import { checkArchiving, checkCluster } from './checks/cluster.js'
import { checkGroups } from './checks/job-groups.js'
import { checkJobs } from './checks/jobs.js'
import { checkKeys } from './checks/keys.js'
import { checkLocks } from './checks/locks.js'
import { checkPlugins } from './checks/plugins.js'
import { checkQueues } from './checks/queues.js'
import { checkTotals } from './checks/totals.js'
import { checkViews } from './checks/views.js'
import { allRichFixtures, type OpenFixture } from './support.js'

// The module of the fixtures' job imports `defineJob` from here.
process.env['QUORATE_FIXTURE_BUILD'] = new URL('../../src/mapreduce/api/job.js', import.meta.url).href

function open({ name, directory, content, clock }: OpenFixture): Promise<Node | LocalStore>[] {
  const isLocal = name === 'local-rich'
  const to = join(directory, 'archive')
  const archive = { to, intervalMs: 200, retentionMs: Infinity, ...accessOf(name) }
  const options = {
    // The first requests wait for elections, the replay of the logs and the recovery of transactions.
    requestTimeoutMs: 60_000,
    ...clock,
    jobs: { words: pathToFileURL(join(directory, 'words.mjs')) },
    ...(content.pointsAtMs && { archive }),
  }
  if (isLocal) return [openLocal({ ...options, location: join(directory, 'store'), workers: 1 })]
  const network = new MemoryNetwork()
  return ['a', 'b', 'c'].map((id) =>
    openNode({
      ...options,
      location: join(directory, id),
      transport: network.transport(id),
      thread: false,
      workers: id === 'a' ? 1 : 0,
    }),
  )
}

for (const rich of allRichFixtures())
  describe(`${rich.name} of ${rich.release}`, () => {
    const fixture = { ...rich } as OpenFixture
    let opening: Promise<Node | LocalStore>[] = []

    before(async () => {
      fixture.directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
      await fixture.unpack(fixture.directory)
      fixture.clock = clockOf(fixture.content)
      opening = open(fixture)
      fixture.store = (await Promise.all(opening))[0]!
    })

    after(async () => {
      await Promise.allSettled(opening.map(async (store) => (await store).close()))
      await rm(fixture.directory, { recursive: true, force: true })
    })

    // The later checks need store time to pass, which it does during the earlier ones.
    for (const check of [
      checkKeys,
      checkViews,
      checkPlugins,
      checkLocks,
      checkQueues,
      checkGroups,
      checkTotals,
      checkCluster,
      checkJobs,
      checkArchiving,
    ])
      check(fixture)
  })

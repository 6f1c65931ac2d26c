/** Declares tests with faulty disks that run at the same time, because they spend most of it waiting. */
import { mkdtemp } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { notRun } from '../../support/not-run.js'
import { Reaper } from '../../support/reaper.js'
import { isIncluded } from '../../support/thorough.js'
import { SyncFaults } from './sync-faults.js'

/** What a scenario gets. Its directory and the processes that the reaper knows are removed after the suite. */
export interface Stage {
  readonly directory: string
  readonly reaper: Reaper
  createDisk(name: string): SyncFaults
}

/** Call it in a `describe`, and use the result like `it`. Each test starts up to `width` scenarios from its own on. */
export function concurrentScenarios(width: number): (title: string, run: (stage: Stage) => Promise<void>) => void {
  const starters: (() => Promise<void>)[] = []
  const started: Promise<void>[] = []
  let root: string
  let reaper: Reaper
  let library: string | null
  before(async () => {
    root = await mkdtemp(join(tmpdir(), 'quorate-processes-'))
    reaper = new Reaper()
    reaper.add('folder', root)
    library = process.platform === 'linux' ? await SyncFaults.compile(root) : null
  })
  after(() => Promise.allSettled(started).then(() => reaper.end()))
  return (title, run) => {
    const index = starters.length
    const start = async () => {
      const directory = await mkdtemp(join(root, 'scenario-'))
      await run({ directory, reaper, createDisk: (name) => SyncFaults.of(library!, join(directory, `${name}.mode`)) })
    }
    // A test that the suite leaves out must not be started by an earlier one.
    if (isIncluded(title)) starters.push(start)
    it(title, async function () {
      if (library === null) notRun(this, 'it needs Linux and a C compiler')
      for (let at = index; at < Math.min(index + width, starters.length); at++) {
        started[at] ??= starters[at]!()
        // The scenario's own test reports its failure.
        started[at]!.catch(() => {})
      }
      await started[index]
    })
  }
}

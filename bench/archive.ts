/**
 * Measures continuous backup with default options, beside the same store without it. The destination is a directory.
 *
 *     node dist/bench/archive.js writers|growth local|cluster
 */
import { join } from 'node:path'
import type { ArchiveStatus, BackupSummary } from 'quorate'
import { freeAddresses, Workspace } from '../scripts/workspace.js'
import type { ArchiveProcessArgument, Peaks } from './archive-process.js'
import type { CellOptions, CellResult } from './load.js'
import { median } from './report.js'
import { memberNames } from './systems.js'
import { reportNode } from './versions.js'

reportNode()
const [part, kind] = process.argv.slice(2)
if (!/^(?:writers|growth) (?:local|cluster)$/.test(`${part} ${kind}`))
  throw new Error('Expected the arguments writers or growth, and local or cluster')
const workspace = new Workspace('archive')
const figures = new Map<string, number[]>()
const record = (name: string, value: number) => figures.set(name, [...(figures.get(name) ?? []), value])
const addresses = new Map<string, string[]>()

/** Opens a store, or opens it again. Its first process writes and restores. */
async function open(name: string, isArchived: boolean) {
  if (!addresses.has(name)) addresses.set(name, await freeAddresses(kind === 'local' ? 1 : memberNames.length))
  const nodes = addresses.get(name)!.map((address, at) => ({ id: memberNames[at]!, address }))
  const to = join(workspace.directory, name, 'archive')
  const start = ({ id, address }: (typeof nodes)[number]) => {
    const argument: ArchiveProcessArgument = {
      location: join(workspace.directory, name, id),
      archive: isArchived ? { to } : undefined,
      member: kind === 'local' ? undefined : { id, listen: address, bootstrap: { nodes } },
    }
    return workspace.fork(`${name}-${id}`, new URL('./archive-process.js', import.meta.url), { argument })
  }
  const all = await Promise.all(nodes.map(start))
  const first = all[0]!
  return {
    to,
    first,
    write: (cell: Partial<CellOptions>) =>
      first.call<CellResult>('measure', { operation: 'put', keys: 10_000, warmUpMs: 0, durationMs: 10_000, ...cell }),
    async peaks(): Promise<Peaks> {
      const each = await Promise.all(all.map((one) => one.call<Peaks>('peaks')))
      const highest = (field: keyof Peaks) => Math.max(...each.map((one) => one[field]))
      return { delayMs: highest('delayMs'), ageMs: highest('ageMs'), mebibytes: highest('mebibytes') }
    },
    close: () => Promise.all(all.map((one) => one.stop())),
  }
}

/** The warm-up is longer than an interval, so the measured time has all the archiving of its own store, and no other. */
async function measureWriters(): Promise<void> {
  const [plain, archived] = [await open('plain', false), await open('archived', true)]
  for (const callers of [1, 64, 1024])
    for (let round = 0; round < 3; round++) {
      const rates: number[] = []
      for (const [name, store] of Object.entries({ plain, archived })) {
        await store.write({ callers, durationMs: 7000 })
        await store.peaks()
        rates.push((await store.write({ callers })).opsPerSecond)
        const { delayMs, ageMs } = await store.peaks()
        record(`${callers} callers, ${name}: puts/s`, rates.at(-1)!)
        record(`${callers} callers, ${name}: longest event loop delay, ms`, delayMs)
        if (store === archived) record(`${callers} callers: highest age, ms`, ageMs)
      }
      record(`${callers} callers: % of the rate`, (100 * rates[1]!) / rates[0]!)
    }
}

async function measureGrowth(keys: number): Promise<void> {
  const phase = async (title: string, store: Awaited<ReturnType<typeof open>>, work: () => Promise<unknown>) => {
    await store.peaks()
    const startMs = performance.now()
    await work()
    record(`${keys} keys, ${title}: s`, (performance.now() - startMs) / 1000)
    const { delayMs, mebibytes } = await store.peaks()
    record(`${keys} keys, ${title}: MiB`, mebibytes)
    record(`${keys} keys, ${title}: longest event loop delay, ms`, delayMs)
    await store.close()
  }
  const plain = await open(`${keys}`, false)
  await phase('load', plain, () => plain.first.call('preload', keys))
  const archived = await open(`${keys}`, true)
  await phase('base copy beside 4 writers', archived, async () => {
    // This waits for the election.
    await archived.first.call('preload', 1)
    while ((await archived.first.call<ArchiveStatus>('status')).lastPointAtMs === null)
      await archived.write({ callers: 4, keys, durationMs: 2000 })
  })
  const idle = await open(`${keys}-idle`, false)
  await phase('verifyBackup beside an empty store', idle, () => idle.first.call('verify', archived.to))
  const restored = await open(`${keys}-restored`, false)
  await phase('restore', restored, async () => {
    const { entries } = await restored.first.call<BackupSummary>('restore', archived.to)
    if (entries !== keys) throw new Error(`${entries} of ${keys} keys were restored`)
  })
}

try {
  if (part === 'writers') await measureWriters()
  else for (const keys of [100_000, 1_000_000]) await measureGrowth(keys)
} finally {
  await workspace.close()
}
for (const [name, values] of figures) console.log(`${name}: ${Number(median(values).toPrecision(3))}`)

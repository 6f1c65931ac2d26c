/**
 * Measures the first open of a data directory of an earlier release: its duration, the event loop delay, the most disk
 * space in use, and how soon that space is free again. `RELEASE` is 0.1.0 (the default) or 0.1.0-preview.
 *
 *     node dist/scripts/upgrade-speed.js [MEGABYTES] [VALUE_BYTES] [RELEASE] [DIRECTORY]
 */
import { randomBytes } from 'node:crypto'
import { readdirSync, statSync } from 'node:fs'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { openLocal } from '../src/index.js'
import { shardOf } from '../src/protocol/keys/sharding.js'
import { withLevel } from '../test/support/legacy-records.js'

const shards = 64
/** The old state counts as deleted when the directory's size has not changed for this long. */
const settledMs = 5000
const [megabytes = 300, valueBytes = 100] = process.argv.slice(2, 4).map(Number)
const [release = '0.1.0', parent = tmpdir()] = process.argv.slice(4)
const version = ['0.1.0-preview', '0.1.0'].indexOf(release) + 1
if (version === 0) throw new Error(`Expected the release to be 0.1.0-preview or 0.1.0, not ${release}`)

/** Writes the records of a local store as the release did. The values are incompressible. */
async function writeOldStore(location: string, count: number): Promise<void> {
  const pool = randomBytes(4 * 1024 * 1024)
  const index = Buffer.from([0, 0, 0, 0, 0, 0, 0, 1])
  const ownKey = (type: string) => Buffer.from(`\0\x01\0\xff\xff${type}`, 'latin1')
  await withLevel(location, async (level) => {
    await level.put(Buffer.from([0]), Buffer.from([0x4c, version, shards, 0, 0, 0, 0, 0, 0, 0, 0]))
    await level.put(ownKey('a'), index)
    await level.put(Buffer.concat([ownKey('f'), index]), Buffer.alloc(0))
    for (let at = 0; at < count;) {
      const batch = level.batch()
      // Keys are written out of order, as applications write them.
      for (let bytes = 0; bytes < 4 * 1024 * 1024 && at < count; at++, bytes += valueBytes) {
        const key = Buffer.from(String((at * 7919) % count).padStart(12, '0'))
        const start = (at * 7919 * 31) % (pool.length - valueBytes)
        batch.put(
          Buffer.concat([Buffer.from([0, 1, 0, 0, shardOf(key, shards), 1]), key]),
          Buffer.concat([Buffer.from([2, 1]), pool.subarray(start, start + valueBytes)]),
        )
      }
      await batch.write()
    }
    await level.compactRange(Buffer.from([0]), Buffer.from([0xff]))
  })
}

/** LevelDB may delete a file or a directory at any time, so this may miss some. */
function sizeOf(path: string): number {
  try {
    const stats = statSync(path)
    return stats.isFile() ? stats.size : readdirSync(path).reduce((sum, name) => sum + sizeOf(join(path, name)), 0)
  } catch {
    return 0
  }
}

const location = await mkdtemp(join(parent, 'quorate-upgrade-'))
try {
  const count = Math.ceil((megabytes * 1e6) / (valueBytes + 20))
  await writeOldStore(join(location, 'local'), count)
  const sizes = { before: sizeOf(location), peak: 0, latest: 0, changedMs: performance.now() }
  const sampling = setInterval(() => {
    const size = sizeOf(location)
    if (size !== sizes.latest) Object.assign(sizes, { latest: size, changedMs: performance.now() })
    sizes.peak = Math.max(sizes.peak, size)
  }, 200).unref()
  const delay = monitorEventLoopDelay({ resolution: 1 })
  delay.enable()
  const startedMs = performance.now()
  const startedUsage = process.cpuUsage()
  const store = await openLocal({ location })
  const { user, system } = process.cpuUsage(startedUsage)
  const openedMs = performance.now()
  delay.disable()
  do await sleep(settledMs)
  while (performance.now() - sizes.changedMs < settledMs)
  clearInterval(sampling)
  await store.close()
  const millions = (value: number) => (value / 1e6).toFixed(0)
  const seconds = (ms: number) => (ms / 1000).toFixed(1)
  console.log(
    `${count} keys opened in ${seconds(openedMs - startedMs)} s, with ${seconds((user + system) / 1000)} s of CPU`,
  )
  console.log(`event loop delay: ${millions(delay.percentile(99))} ms (p99), ${millions(delay.max)} ms (max)`)
  console.log(
    `disk: ${millions(sizes.before)} MB before, ${millions(sizes.peak)} MB at most, ` +
      `${millions(sizes.latest)} MB from ${seconds(sizes.changedMs - openedMs)} s after the open`,
  )
} finally {
  await rm(location, { recursive: true, force: true })
}

/**
 * Measures how fast a data directory of an earlier release is upgraded, and the event loop delay during the upgrade:
 *
 *     node dist/scripts/upgrade-speed.js [MEGABYTES] [VALUE_BYTES] [DIRECTORY]
 */
import { randomBytes } from 'node:crypto'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { directoryKinds, upgradeDirectory } from '../src/engine/storage/directory/upgrade.js'
import { withLevel } from '../test/support/legacy-records.js'

const [megabytes = 300, valueBytes = 100] = process.argv.slice(2, 4).map(Number)
const directory = await mkdtemp(join(process.argv[4] ?? tmpdir(), 'quorate-upgrade-'))
try {
  const pool = randomBytes(4 * 1024 * 1024)
  const count = Math.ceil((megabytes * 1e6) / (valueBytes + 20))
  await withLevel(join(directory, 'local'), async (level) => {
    await level.put(Buffer.from([0]), Buffer.from([0x4c, 1, 64, 0, 0, 0, 0, 0, 0, 0, 0]))
    for (let at = 0; at < count; ) {
      const batch = level.batch()
      // Keys are written out of order, as applications write them.
      for (let bytes = 0; bytes < 4 * 1024 * 1024 && at < count; at++, bytes += valueBytes) {
        const start = (at * 31) % (pool.length - valueBytes)
        batch.put(
          Buffer.from(`\0\x01\0\0\x01${String((at * 7919) % count).padStart(12, '0')}`, 'latin1'),
          pool.subarray(start, start + valueBytes),
        )
      }
      await batch.write()
    }
  })
  const delay = monitorEventLoopDelay({ resolution: 1 })
  delay.enable()
  const startedMs = performance.now()
  let bytes = 0
  await upgradeDirectory(directory, directoryKinds.local, ({ totalBytes }) => {
    bytes = totalBytes
  })
  const seconds = (performance.now() - startedMs) / 1000
  const [p99, max] = [delay.percentile(99), delay.max].map((nanoseconds) => (nanoseconds / 1e6).toFixed(0))
  console.log(
    `${(bytes / 1e6).toFixed(0)} MB, ${count} records in ${seconds.toFixed(1)} s: ${(bytes / 1e6 / seconds).toFixed(0)} MB/s; event loop delay ${p99} ms (p99), ${max} ms (max)`,
  )
} finally {
  await rm(directory, { recursive: true, force: true })
}

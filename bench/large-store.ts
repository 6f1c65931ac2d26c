/**
 * Measures a local store as it grows: gets, memory, open files and the time to reopen. Each size is measured in a new
 * process. The gets go to 100,000 keys that are spread over all tables, and that exceed the store's caches. They are read
 * once before, so that the figure does not depend on the disk.
 *
 * Usage (Linux): node dist/bench/large-store.js [GIGABYTES…]
 */
import { execFileSync } from 'node:child_process'
import { randomBytes, randomInt } from 'node:crypto'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { openLocal } from 'quorate'
import { measureCalls, measureCount } from './load.js'
import { reportNode } from './versions.js'

const valueBytes = 4000
const sampledKeys = 100_000
const keyOf = (index: number) => `key/${String(index).padStart(10, '0')}`

async function fill(location: string, from: number, to: number): Promise<void> {
  const store = await openLocal({ location })
  const block = randomBytes(1 << 24)
  let next = from
  const put = (start = randomInt(block.length - valueBytes)) =>
    store.kv.put(keyOf(next++), block.subarray(start, start + valueBytes), { timeoutMs: 120_000 })
  await measureCount(put, to - from, 256)
  await store.close()
}

async function measure(location: string, keys: number): Promise<void> {
  const startMs = performance.now()
  const store = await openLocal({ location })
  const openMs = Math.round(performance.now() - startMs)
  let next = 0
  const get = async () => {
    const index = Math.floor((((next++ * 7919) % sampledKeys) * keys) / sampledKeys)
    if ((await store.kv.get(keyOf(index)))?.value.length !== valueBytes) throw new Error('A get has a wrong result')
  }
  const first = await measureCount(get, sampledKeys, 64)
  const again = await measureCalls(get, { callers: 64, warmUpMs: 5000, durationMs: 5000 })
  console.log({
    gigabytes: (keys * valueBytes) / 1e9,
    openMs,
    firstGetsPerSecond: Math.round(first.opsPerSecond),
    getsPerSecond: Math.round(again.opsPerSecond),
    residentMebibytes: Math.round(process.memoryUsage.rss() / 2 ** 20),
    openFiles: readdirSync('/proc/self/fd').length,
  })
  await store.close()
}

const [script, ...args] = process.argv.slice(1)
if (args[0] === '--measure') await measure(args[1]!, Number(args[2]))
else {
  reportNode()
  const location = mkdtempSync(join(tmpdir(), 'quorate-bench-'))
  try {
    let keys = 0
    for (const gigabytes of args.length > 0 ? args.map(Number) : [4, 20]) {
      const wanted = Math.round((gigabytes * 1e9) / valueBytes)
      await fill(location, keys, wanted)
      keys = wanted
      for (const limit of ['', 'ulimit -n 1024; '])
        execFileSync('sh', ['-c', `${limit}"$0" "$@"`, process.execPath, script!, '--measure', location, `${keys}`], {
          stdio: 'inherit',
        })
    }
  } finally {
    rmSync(location, { recursive: true, force: true })
  }
}

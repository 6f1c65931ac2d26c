/**
 * Instruments every LevelDB in this process to detect writes made while a snapshot of the same database is open. In
 * LevelDB, every iterator holds a snapshot.
 */
import { Level } from '../../src/engine/storage/leveldb/level.js'

export interface LevelWatcher {
  /** One entry per overlap, with the database's location and the numbers of open reads and writes. */
  readonly violations: string[]
  readonly writes: number
  readonly reads: number
  stop(): void
}

export function watchLevels(): LevelWatcher {
  const open = new Map<unknown, { reads: number; writes: number }>()
  const watcher = { violations: [] as string[], writes: 0, reads: 0, stop: () => {} }
  const begin = (level: unknown, kind: 'reads' | 'writes') => {
    const counts = open.get(level) ?? { reads: 0, writes: 0 }
    open.set(level, counts)
    counts[kind]++
    watcher[kind]++
    if (counts.reads > 0 && counts.writes > 0)
      watcher.violations.push(`${(level as { location: string }).location}: ${JSON.stringify(counts)}`)
    let hasEnded = false
    return () => {
      if (!hasEnded) counts[kind]--
      hasEnded = true
    }
  }
  const { iterator, batch } = Level.prototype
  Level.prototype.iterator = function (options) {
    const opened = iterator.call(this, options)
    const end = begin(this, 'reads')
    return {
      ...opened,
      close: () => {
        opened.close()
        end()
      },
    }
  }
  Level.prototype.batch = function () {
    const opened = batch.call(this)
    return { ...opened, write: (options) => opened.write(options).finally(begin(this, 'writes')) }
  }
  watcher.stop = () => {
    Object.assign(Level.prototype, { iterator, batch })
  }
  return watcher
}

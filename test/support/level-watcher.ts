/**
 * Instruments every LevelDB in this process to detect writes made while a snapshot of the same database is open. In
 * classic-level, every iterator holds a snapshot, and so do `getMany` and `clear`.
 */
import { AbstractLevel } from 'abstract-level'
import { ClassicLevel } from 'classic-level'

// biome-ignore lint/suspicious/noExplicitAny: the methods that databases bring for abstract-level have no types
type Hooks = Record<string, (...values: any[]) => any>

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
  const undo: (() => void)[] = []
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
  const replace = (target: object, name: string, make: (original: Hooks[string]) => Hooks[string]) => {
    const hooks = target as Hooks
    const original = hooks[name]!
    hooks[name] = make(original)
    undo.push(() => {
      hooks[name] = original
    })
  }
  const during = (kind: 'reads' | 'writes', levelOf: (self: unknown) => unknown) => (original: Hooks[string]) =>
    async function (this: unknown, ...values: unknown[]) {
      const end = begin(levelOf(this), kind)
      try {
        return await original.apply(this, values)
      } finally {
        end()
      }
    }
  const untilClosed = (original: Hooks[string]) =>
    function (this: unknown, ...values: unknown[]) {
      const end = begin(this, 'reads')
      const opened = original.apply(this, values) as Hooks
      const close = opened['_close']!
      opened['_close'] = async () => {
        await close.call(opened)
        end()
      }
      return opened
    }
  const prototype = ClassicLevel.prototype
  const self = (value: unknown) => value
  for (const name of ['_iterator', '_snapshot']) replace(prototype, name, untilClosed)
  for (const name of ['_getMany', '_clear']) replace(prototype, name, during('reads', self))
  replace(prototype, '_batch', during('writes', self))
  // The class of chained batches is not exported, so each instance is patched.
  replace(AbstractLevel.prototype, 'batch', (original) => {
    return function (this: unknown, ...values: unknown[]) {
      const batch = original.apply(this, values)
      if (values.length > 0 || !(this instanceof ClassicLevel)) return batch
      const write = batch._write as Hooks[string]
      batch._write = during('writes', () => this)(write)
      return batch
    }
  })
  watcher.stop = () => {
    for (const each of undo) each()
  }
  return watcher
}

/** What the commands `indexes` and `totals` share: they list the named things of views, or drop those of one name. */
import { InvalidArgumentError } from '../base/errors.js'
import { printable } from '../base/printable.js'
import type { WaitOptions } from '../kv/kv.js'
import type { Store } from '../view/store.js'
import { withKv } from './client.js'
import type { Command } from './command.js'
import { timeoutOf } from './options.js'

/** Selects the views whose whole prefix matches `text`, in which `*` stands for any text. */
export interface ViewPattern {
  readonly text: string
  /** What the prefixes of all those views start with. */
  readonly prefix: string
  matches(view: string): boolean
}

interface Subject<Item> {
  list(kv: Store, pattern: ViewPattern, wait: WaitOptions): AsyncIterable<Item>
  describe(item: Item): string
  /** Yields the prefix of each view when it is done. Throws if no view has anything with this name. */
  drop(kv: Store, pattern: ViewPattern, name: string, wait: WaitOptions): AsyncIterable<string>
}

function patternOf(text: string): ViewPattern {
  const literals = text.split('*')
  const matcher = new RegExp(`^${literals.map(RegExp.escape).join('.*')}$`, 's')
  return { text, prefix: literals[0]!, matches: (view) => matcher.test(view) }
}

export function listOrDrop<Item>({ list, describe, drop }: Subject<Item>): Command['run'] {
  return async ([text = ''], cliOptions, print) => {
    const { drop: name, json } = cliOptions
    const wait = timeoutOf(cliOptions)
    if (name !== undefined && text === '') throw new InvalidArgumentError('Expected the prefix of a view with --drop')
    const show = (value: unknown, line: string) => print(printable(json ? JSON.stringify(value) : line))
    return withKv(cliOptions, async (kv) => {
      if (name === undefined) {
        for await (const item of list(kv, patternOf(`${text}*`), wait)) await show(item, describe(item))
      } else {
        for await (const view of drop(kv, patternOf(text), name, wait))
          await show({ view, name, state: 'dropped' }, `${view}  ${name}  dropped`)
      }
      return 0
    })
  }
}

/** Defines how the options of one section of the reference are tried. */
import { join } from 'node:path'
import type { Fixture } from '../../base/options/fixture.js'

// biome-ignore lint/suspicious/noExplicitAny: the options are read from a page, so they have no static type
export type Options = any

export interface Trial {
  /** Valid values by option. Values that the reference itself states, such as choices and limits, need no sample. */
  readonly samples?: (fixture: Fixture) => Readonly<Record<string, readonly unknown[]>>
  /** The error with which an option does its job when it has an extreme value, as a size limit of 1 does. */
  readonly effects?: Readonly<Record<string, RegExp>>
  /** Makes the calls with one option added to valid arguments, and uses what they return. */
  run(options: Options, fixture: Fixture): unknown
}

/** The trials by the title of their section. */
export type Trials = Readonly<Record<string, Trial>>

export const nothing = () => undefined
export const minuteMs = 60_000

let names = 0
export const newName = () => `name-${names++}`
export const newPath = ({ root }: Fixture) => join(root, newName())

/** Gives each of the space-separated options the same samples. */
export function each(options: string, ...values: unknown[]): Record<string, unknown[]> {
  return Object.fromEntries(options.split(' ').map((name) => [name, values]))
}

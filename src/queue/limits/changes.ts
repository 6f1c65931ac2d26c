/**
 * Checks the options of `Queue.configure`, and applies them to stored settings.
 *
 * Invariant: stored settings have no field with its default, and a fixed order, so equal settings have equal JSON.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import {
  boolean,
  defined,
  type Kind,
  nested,
  number,
  required,
  shape,
  string,
  waitShape,
} from '../../base/options/option-kinds.js'
import { takeOptions, withoutUndefined } from '../../base/options/options.js'
import { checkRange } from '../options.js'
import type { ConfigureOptions, GroupLimits, QueueConfiguration } from './types.js'

type LimitChanges = Pick<ConfigureOptions, 'concurrency' | 'rate'>

const maxGroupConcurrency = 1000
const maxQueueConcurrency = 100_000
const maxPeriodMs = 366 * 86_400_000

const orNull = (kind: Kind): Kind => ({
  ...kind,
  expected: `${kind.expected}, or null`,
  accepts: (value) => value === null || kind.accepts(value),
})
const limits = {
  concurrency: orNull(number),
  rate: orNull(nested(shape({ max: required(number), perMs: required(number) }))),
}
export const configureShape = shape({
  ...waitShape,
  ...limits,
  // An unset variable would otherwise pause or limit the whole queue.
  group: defined(string),
  paused: orNull(boolean),
  perGroup: orNull(nested(shape(limits))),
})

/** Returns a deep copy of the options. It does not check the name of the group. Throws InvalidArgumentError. */
export function checkConfigure(raw: unknown): ConfigureOptions {
  const options = takeOptions(configureShape, raw as ConfigureOptions | undefined)
  const { group, perGroup } = options
  if (group !== undefined && perGroup !== undefined)
    throw new InvalidArgumentError(
      'Expected either `group` or `perGroup`, got both: pass the limits of one group as `concurrency` and `rate`',
    )
  checkLimits('', options, group === undefined ? maxQueueConcurrency : maxGroupConcurrency)
  checkLimits('perGroup.', perGroup ?? {}, maxGroupConcurrency)
  return options
}

function checkLimits(path: string, { concurrency, rate }: LimitChanges, maxConcurrency: number): void {
  checkCount(`${path}concurrency`, concurrency ?? 1, maxConcurrency)
  checkCount(`${path}rate.max`, rate?.max ?? 1, Number.MAX_SAFE_INTEGER)
  checkRange(`${path}rate.perMs`, rate?.perMs ?? 1, 1, maxPeriodMs)
}

function checkCount(name: string, value: number, max: number): void {
  if (!(Number.isInteger(value) && value >= 1 && value <= max))
    throw new InvalidArgumentError(`Expected \`${name}\` to be an integer from 1 to ${max}, got ${value}`)
}

/**
 * An absent field stays, null and `paused: false` remove it, and `perGroup` merges. Returns undefined if none is left.
 */
export function applyChanges(
  stored: QueueConfiguration | undefined,
  changes: ConfigureOptions,
): QueueConfiguration | undefined {
  const { paused = stored?.paused, perGroup = {} } = changes
  return unlessEmpty({
    paused: paused || undefined,
    ...applyLimits(stored, changes),
    perGroup: perGroup === null ? undefined : applyLimits(stored?.perGroup, perGroup),
  })
}

function applyLimits(stored: GroupLimits | undefined, changes: LimitChanges): GroupLimits | undefined {
  const { concurrency = stored?.concurrency, rate = stored?.rate } = changes
  return unlessEmpty({ concurrency: concurrency ?? undefined, rate: rate ?? undefined })
}

function unlessEmpty<Settings extends object>(settings: Settings): Settings | undefined {
  const present = withoutUndefined(settings)
  return Object.keys(present).length === 0 ? undefined : (present as Settings)
}

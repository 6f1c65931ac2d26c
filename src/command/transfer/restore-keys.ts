/**
 * `quorate restore --prefix` and `--range` bring keys back into a store that is in use (backup/range).
 *
 * Invariant: an option of this mode is never ignored. With `--dry-run`, in particular, no whole restore runs.
 */

import type { RestoreKeysSummary } from '../../backup/range/types.js'
import type { RestoreInput } from '../../backup/restore.js'
import type { EncryptionOptions } from '../../base/archive-types.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { maxLimits } from '../../protocol/limits.js'
import type { Store } from '../../view/store.js'
import { withKv } from '../client.js'
import { interruptible } from '../interruption.js'
import { type CliOptions, timeoutOf } from '../options.js'
import { countOf, showProgress, warn } from '../terminal.js'

export const keyOptions = {
  prefix: 'restore only the keys with this prefix, into a store that is in use, and delete those that the backup lacks',
  range: 'a range within --prefix, as JSON: {"gte":"a","lt":"c"}, or {"prefix":["acme"]} for composite keys',
  'dry-run': 'with --prefix: count the changes, but write nothing',
  'only-missing': 'with --prefix: only add the keys that are absent',
  'reset-indexes':
    'with --prefix: write the keys of views that have indexes, which are then unavailable until buildIndexes()',
}
export const keyFlags = ['dry-run', 'only-missing', 'reset-indexes']

/** The command does not know the store's limits, and must not refuse what the store accepts. */
const limits = { maxKeyBytes: maxLimits.maxKeyBytes, maxValueBytes: maxLimits.maxValueBytes }
const boundNames = ['prefix', 'gt', 'gte', 'lt', 'lte']

export function selectsKeys(cliOptions: CliOptions): boolean {
  if (cliOptions['prefix'] !== undefined) return true
  const misplaced = Object.keys(keyOptions).find((name) => cliOptions[name] !== undefined)
  if (misplaced !== undefined) throw new InvalidArgumentError(`--${misplaced} applies only together with --prefix`)
  return false
}

function boundsOf(range: string | undefined): object {
  if (range === undefined) return {}
  try {
    const bounds = JSON.parse(range) as object
    const names = Object.keys(bounds)
    if (names.length > 0 && names.every((name) => boundNames.includes(name))) return bounds
  } catch {
    // This is reported below.
  }
  throw new InvalidArgumentError(
    `Expected --range to be a JSON object with ${boundNames.join(', ')}, got ${describe(range)}`,
  )
}

export async function restoreRange(
  input: RestoreInput,
  cliOptions: CliOptions,
  encryption: EncryptionOptions,
): Promise<RestoreKeysSummary> {
  const isSet = (flag: string) => cliOptions[flag] !== undefined
  const bounds = boundsOf(cliOptions['range'])
  const options = {
    ...bounds,
    ...timeoutOf(cliOptions),
    ...encryption,
    dryRun: isSet('dry-run'),
    onlyMissing: isSet('only-missing'),
    keepExpired: isSet('keep-expired'),
    resetIndexes: isSet('reset-indexes'),
  }
  const { restoreKeys } = await import('../../node/offline.js')
  let isWriting = false
  const run = (kv: Store) => {
    const view = kv.view(cliOptions['prefix']!)
    return interruptible('signal', (signal) =>
      restoreKeys(Object.values(bounds).some(Array.isArray) ? (view.withKeyParts() as never) : view, input, {
        ...options,
        signal,
        onProgress({ phase, keys }) {
          isWriting = phase === 'writing'
          showProgress(`${phase}: ${countOf(keys, 'key')}`)
        },
      }),
    )
  }
  try {
    const done = await withKv(cliOptions, run, limits)
    for (const view of done.unbuiltViews)
      warn(
        'restore',
        `the indexes of the view ${JSON.stringify(view)} ${options.dryRun ? 'would be' : 'are'} unavailable until buildIndexes() is called on it`,
      )
    return done
  } catch (error) {
    if (isWriting) warn('restore', 'the restore is incomplete, and some keys may have been written: run it again')
    throw error
  } finally {
    showProgress('')
  }
}

export function describeChanges(done: RestoreKeysSummary, cliOptions: CliOptions): string {
  const { added, changed, deleted, unchanged, skipped } = done
  const verb = cliOptions['dry-run'] === undefined ? 'added' : 'would be added'
  const left = skipped === 0 ? '' : `, ${skipped} skipped because of a lease or a concurrent write`
  return `${countOf(added, 'key')} ${verb}, ${changed} changed, ${deleted} deleted, ${unchanged} unchanged${left}`
}

/**
 * Keeps a new store from adopting another program's files, such as an application's own `log` directory.
 *
 * Invariant: a store starts with nothing in its subdirectories, so it may later replace or delete what it finds there.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { RefusedError } from '../../../base/errors.js'
import { orUndefined, refuseReservedPath, storeEntries } from '../../../base/owned-paths.js'

/** Throws unless `location` is a data directory already, or can become one. It changes nothing. */
export function refuseForeignFiles(location: string): void {
  const namesIn = (entry: string) => orUndefined(() => readdirSync(join(location, entry))) ?? []
  // A mounted volume or a checked-out directory is rarely quite empty.
  const isContent = (name: string) => name !== 'lost+found' && !name.startsWith('.')
  const used = storeEntries.find((entry) => namesIn(entry).some(isContent))
  // This is read second, because a process that is creating the store at the same time writes it first.
  const owner = orUndefined(() => readFileSync(join(location, 'owner'), 'latin1'))
  if (owner === '' || owner?.startsWith('quorate ')) return
  // 0.1.0-preview wrote no `owner` file.
  if (['log', 'local'].flatMap(namesIn).some((name) => /^(?:CURRENT|LOCK|MANIFEST-\d+)$/.test(name))) return
  refuseReservedPath(location)
  if (used !== undefined)
    throw new RefusedError(
      'WRONG_FOLDER',
      `${location} is incomplete or not a data directory, and a new store would take over its "${used}": use an empty directory`,
    )
}

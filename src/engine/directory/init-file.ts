/**
 * The file with which an operator says that an empty data directory is meant to become a new cluster or store
 * (`quorate init`). A setting cannot say that, because it would still be set when the volume is lost. The
 * application's thread loads this file, so the code that writes is in directory.ts.
 *
 * Invariants:
 * 1. The file is deleted only once the directory's identity is durable, so an interrupted first start can be repeated.
 * 2. It is deleted before the store serves anything, so it permits one store.
 */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { RefusedError } from '../../base/errors.js'
import { shellWord } from '../../base/printable.js'

export const initFileIn = (location: string): string => join(location, 'quorate-init')

export const hasInitFile = (location: string): boolean => existsSync(initFileIn(location))

/** Ends an error message. The file is named too, because an image may have no way to run the command. */
export const initAdvice = (location: string): string =>
  `run "quorate init ${shellWord(location)}" once, or create the empty file ${initFileIn(location)}`

export function lacksInitError(location: string): RefusedError {
  return new RefusedError(
    'NO_DATA',
    `${location} holds no data, and with NODE_ENV=production a sole initial member does not create a cluster by itself. If the node had data, mount its volume, or pass other members' addresses in \`seeds\` to copy the data from them. To create a new cluster, also from a backup, ${initAdvice(location)}`,
  )
}

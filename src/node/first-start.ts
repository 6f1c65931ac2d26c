/**
 * Keeps a member whose volume is missing from serving an empty store. cluster/bootstrap/startup.ts decides whether the
 * options create a cluster, and this file whether the node may really do so.
 *
 * Invariant: nothing here refuses a node that joins a cluster, or a directory whose bootstrap has ended.
 */
import type { StartupPlan } from '../cluster/bootstrap/startup.js'
import type { DataDirectory } from '../engine/directory/data-directory.js'
import { hasInitFile, lacksInitError } from '../engine/directory/init-file.js'
import { checkEmptyStart } from './archiving.js'
import type { MemberOptions } from './options.js'

export interface FirstStartOptions extends MemberOptions {
  /** It is no option of `openNode`, which adds it from the environment. */
  readonly isProduction?: boolean
}

/** Checks a sole initial member. A restore is no exception, because its setting may be left over from years ago. */
export function checkInitialized(location: string, { isProduction, openDatabase }: FirstStartOptions): void {
  if (isProduction && openDatabase === undefined && !hasInitFile(location)) throw lacksInitError(location)
}

/** Rejects with RefusedError `NO_DATA`, or if the archive cannot be listed. */
export async function admitStartupPlan(
  plan: StartupPlan,
  directory: DataDirectory,
  options: FirstStartOptions,
): Promise<void> {
  const { location } = directory
  if (plan.createsAlone) {
    checkInitialized(location, options)
    if (plan.backupId === undefined) await checkEmptyStart(location, options)
  }
  // The first start may have been interrupted between storing the identity and deleting the file.
  else if (plan.stored !== undefined && directory.pendingAdmission()?.kind !== 'founding')
    await directory.removeInitFile()
}

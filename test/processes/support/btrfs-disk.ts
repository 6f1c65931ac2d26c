/** Mounts a btrfs, which shows freed space late and has quotas. It needs btrfs-progs, and permission to mount. */
import { execFile, execFileSync } from 'node:child_process'
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import type { Reaper } from '../../support/reaper.js'

const run = promisify(execFile)

export interface BtrfsDisk {
  readonly location: string
  commitSync(): void
  /** Limits the bytes of all files, or with `none` lifts the limit. */
  setQuota(bytes: number | 'none'): Promise<void>
}

/** Mounts a disk below a directory until the reaper ends. Returns null if this machine cannot. */
export async function mountBtrfs(directory: string, bytes: number, reaper: Reaper): Promise<BtrfsDisk | null> {
  const [image, location] = [join(directory, 'image'), join(directory, 'disk')]
  await mkdir(location)
  reaper.add('mount', location)
  try {
    await run('truncate', ['--size', `${bytes}`, image])
    await run('mkfs.btrfs', ['--quiet', image])
    // No test lasts until a commit that nobody has requested.
    await run('mount', ['-o', 'loop,commit=300', image, location])
  } catch {
    return null
  }
  return {
    location,
    commitSync: () => void execFileSync('sync', ['--file-system', location]),
    setQuota: async (limit) => {
      await run('btrfs', ['quota', 'enable', location])
      await run('btrfs', ['quota', 'rescan', '-W', location])
      await run('btrfs', ['qgroup', 'limit', `${limit}`, location])
    },
  }
}

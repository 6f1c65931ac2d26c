/**
 * ThinDisk is an ext4 file system on a thinly provisioned device: a sparse image on a `SmallDisk`. When that disk is
 * full, ext4 still accepts data into the page cache, and the kernel fails to write it. It needs permission to mount
 * loop devices.
 *
 * Invariant: the journal and the inode tables are always provisioned, so the file system itself stays healthy.
 */
import { execFile } from 'node:child_process'
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import type { Reaper } from '../../support/reaper.js'
import { SmallDisk } from './small-disk.js'

const run = promisify(execFile)
const blockBytes = 4096
const imageBytes = 32 * 1024 * 1024

export interface ThinDisk {
  readonly location: string
  /** Makes writes fail to all data blocks that hold only zeros. */
  fail(): Promise<void>
  repair(): Promise<void>
  /** Mounts the file system again, which discards its cache as a restart of the machine would. */
  remount(): Promise<void>
}

/** Mounts a disk below a directory until the reaper ends. Returns null if this machine cannot. */
export async function mountThinDisk(directory: string, reaper: Reaper): Promise<ThinDisk | null> {
  const backing = await SmallDisk.mount(join(directory, 'backing'), 2 * imageBytes, reaper)
  if (backing === null) return null
  const image = join(backing.location, 'image')
  const location = join(directory, 'disk')
  const mount = () => run('mount', ['-o', 'loop', image, location])
  await mkdir(location)
  reaper.add('mount', location)
  try {
    await run('mkfs.ext4', ['-b', `${blockBytes}`, '-E', 'lazy_itable_init=0', image, `${imageBytes / blockBytes}`])
    await run('fallocate', ['--length', `${imageBytes}`, image])
    await mount()
  } catch {
    return null
  }
  const { stdout } = await run('env', ['LC_ALL=C', 'dumpe2fs', image])
  const dataOffset = Number(/^ +Free blocks: .*?(\d+)-\d+$/m.exec(stdout)![1]) * blockBytes
  return {
    location,
    fail: async () => {
      // Nothing may write a block between the check for zeros and its removal.
      await run('fsfreeze', ['--freeze', location])
      await run('fallocate', ['--dig-holes', '--offset', `${dataOffset}`, image])
        .then(() => backing.fill(0))
        .finally(() => run('fsfreeze', ['--unfreeze', location]))
    },
    repair: () => backing.free(),
    remount: async () => {
      await run('umount', [location])
      await mount()
    },
  }
}

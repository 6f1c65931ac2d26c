/** Temporary directories and free ports for tests. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { freeAddresses } from '../../scripts/workspace.js'

/** Calls `run` with a new temporary directory, and removes the directory afterwards. */
export async function withTempDirectory<T>(run: (directory: string) => Promise<T>): Promise<T> {
  const directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
  try {
    return await run(directory)
  } finally {
    await rm(directory, { recursive: true, force: true })
  }
}

/** Returns ports that are currently free on 127.0.0.1. */
export async function freePorts(count: number): Promise<number[]> {
  return (await freeAddresses(count)).map((address) => Number(address.split(':')[1]))
}

/** Tests the reading of limits on directories that are laid out like the files of control groups. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect } from 'chai'
import { controlGroupLimits } from '../../src/base/resources.js'
import { withTempDirectory } from '../support/directories.js'

const limitsOf = (groups: string, settings: Record<string, string>) =>
  withTempDirectory(async (root) => {
    const write = (path: string, text: string) => {
      mkdirSync(dirname(path), { recursive: true })
      writeFileSync(path, `${text}\n`)
    }
    write(join(root, 'proc/self/cgroup'), groups)
    for (const [name, text] of Object.entries(settings)) write(join(root, 'sys/fs/cgroup', name), text)
    const { processors, memoryBytes } = controlGroupLimits(root)
    return [processors, memoryBytes]
  })

describe('the limits of control groups', () => {
  it('are read in a container with cgroups v2', async () => {
    const settings = { 'cpu.max': '150000 100000', 'memory.max': '4096', 'memory.high': 'max' }
    expect(await limitsOf('0::/', settings)).to.deep.equal([1.5, 4096])
  })

  it('are the lowest of a service and its slice', async () => {
    const slice = { 'a.slice/cpu.max': '200000 100000', 'a.slice/memory.max': '8192' }
    const service = { 'a.slice/b:c/cpu.max': 'max 100000', 'a.slice/b:c/memory.high': '4096' }
    expect(await limitsOf('0::/a.slice/b:c', { ...slice, ...service })).to.deep.equal([2, 4096])
  })

  it("are read in a container with cgroups v1 that sees the host's paths", async () => {
    const settings = {
      'cpu,cpuacct/cpu.cfs_quota_us': '150000',
      'cpu,cpuacct/cpu.cfs_period_us': '50000',
      'memory/memory.limit_in_bytes': '4096',
    }
    expect(await limitsOf('4:memory:/docker/a\n2:cpu,cpuacct:/docker/a\n0::/', settings)).to.deep.equal([3, 4096])
  })

  it('are infinite if they are not set or cannot be read', async () => {
    const settings = { 'cpu/cpu.cfs_quota_us': '-1', 'cpu/cpu.cfs_period_us': '100000' }
    expect(await limitsOf('2:memory:/\n1:cpu:/', settings)).to.deep.equal([Infinity, Infinity])
  })
})

/** Measures the CPU time that each of three nodes spends on many idle groups. */
import { setTimeout as sleep } from 'node:timers/promises'
import { type ChildHandle, freeAddresses, type Workspace } from '../scripts/workspace.js'
import type { LoadProcessStatus } from './load-process.js'
import { forkLoad, memberNames, until } from './systems.js'

export interface IdleCost {
  readonly node: string
  readonly groupsLed: number
  /** CPU time as a percentage of one core. */
  readonly cpuPercent: number
}

export async function measureIdleGroups(workspace: Workspace, groups: number, seconds: number): Promise<IdleCost[]> {
  const addresses = await freeAddresses(memberNames.length)
  const nodes = memberNames.map((id, position) => ({ id, address: addresses[position]! }))
  const start = (id: string) =>
    forkLoad(workspace, id, { system: 'quorate-node', id, location: `${workspace.directory}/${id}`, nodes, groups })
  const members: ChildHandle[] = await Promise.all(memberNames.map(start))
  const statuses = () => Promise.all(members.map((member) => member.call<LoadProcessStatus>('status')))
  // The count excludes the meta group.
  const led = async () => (await statuses()).reduce((sum, { groupsLed }) => sum + groupsLed, 0)
  await until('an election in every group', async () => ((await led()) >= groups ? true : undefined), 120_000)
  // Let the work that follows the elections finish before measuring.
  await sleep(5000)
  const before = await statuses()
  await sleep(seconds * 1000)
  const after = await statuses()
  await Promise.all(members.map((member) => member.stop()))
  return memberNames.map((node, at) => ({
    node,
    groupsLed: after[at]!.groupsLed,
    cpuPercent: (after[at]!.cpuMs - before[at]!.cpuMs) / (seconds * 10),
  }))
}

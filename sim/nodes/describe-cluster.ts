/** Describes the replicas and configurations of a cluster, for the message of a violation. */
import type { FaultTargets } from './faults.js'

type Cluster = Pick<FaultTargets, 'members' | 'checker' | 'replicas' | 'map'>

export function describeCluster({ members, checker, replicas, map }: Cluster): string {
  return members
    .map((member) => {
      const groups = replicas(member).map((replica) => {
        const { role, term, leader, commitIndex, lastIndex } = replica.core
        const { shape } = checker.stored(member.name, replica.group)
        return `group ${replica.group} ${replica.member} ${role} of term ${term} (leader ${leader}) last ${lastIndex} stored ${shape.lastIndex} commit ${commitIndex} applied ${replica.appliedIndex}`
      })
      return `${member.name} ${member.isAbsent ? 'absent' : member.state}: ${groups.join('; ')}`
    })
    .concat([...checker.groups].map(([group, { configuration }]) => `group ${group}: ${JSON.stringify(configuration)}`))
    .concat(JSON.stringify(map().groups))
    .join('\n')
}

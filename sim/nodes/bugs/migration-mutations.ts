/** Injected bugs in the migration of an earlier release's state. The fault `crash-in-recovery` makes nodes run it. */
import { StateMigration } from '../../../src/engine/migrations/migrate-state.js'
import type { NodeMutation } from './mutation.js'

export const migrationMutations: readonly NodeMutation[] = [
  {
    name: 'state-migration-commits-early',
    violates: ['C5'],
    plan: 'migrations',
    description: 'The migration of the state is committed before the copies are written, so a crash loses them',
    inject: (seams) => {
      const postponed = new WeakMap<StateMigration, (() => Promise<void>)[]>()
      seams.replace(StateMigration, 'copy', (copy) => {
        return async function (group, area) {
          postponed.set(this, [...(postponed.get(this) ?? []), () => copy.call(this, group, area)])
        }
      })
      seams.replace(StateMigration, 'commit', (commit) => {
        return async function (groups) {
          await commit.call(this, groups)
          for (const copy of postponed.get(this) ?? []) await copy()
        }
      })
    },
  },
  {
    name: 'state-migration-keeps-leftovers',
    violates: ['D12'],
    plan: 'migrations',
    description: 'The migration of the state does not clear the copy of an earlier attempt, so deleted records return',
    inject: (seams) => seams.replace(StateMigration, 'clearCopy', () => async () => {}),
  },
  {
    name: 'state-migration-skips-a-group',
    violates: ['C5'],
    plan: 'migrations',
    description: 'The commit of the migration does not switch the last group to its copy',
    inject: (seams) => {
      seams.replace(StateMigration, 'commit', (commit) => {
        return function (groups) {
          return commit.call(this, groups.slice(0, -1))
        }
      })
    },
  },
]

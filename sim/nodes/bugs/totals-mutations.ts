/** Injected bugs of live totals. */

import { Declaration } from '../../../src/totals/declaration.js'
import { UncheckedChanges } from '../../../src/totals/function-check.js'
import { GroupSums } from '../../../src/totals/group-sums.js'
import { type Change, Ledger } from '../../../src/totals/ledger.js'
import { TotalsReader } from '../../../src/totals/reader.js'
import { KvStore } from '../../../src/view/kv-store.js'
import { isTotalsWrite } from '../clients/totals.js'
import type { Seams } from '../seams.js'
import type { NodeMutation } from './mutation.js'

/** Instead of building again, the maintainer keeps the sums, and watches from the present. */
function skipRebuilds(seams: Seams): void {
  seams.replace(Ledger, 'write', (write) => {
    return function (fields, operations) {
      const isRebuild = fields.generation !== undefined && this.record.served === this.record.generation
      return write.call(this, isRebuild ? { cursor: null, phase: 'settling' } : fields, operations)
    }
  })
}

export const totalsMutations: readonly NodeMutation[] = [
  {
    name: 'old-contribution-not-subtracted',
    violates: ['A2'],
    plan: 'totalsBuilds',
    description: 'The amounts of an overwritten or deleted value stay in the sums of its group',
    inject: (seams) =>
      seams.replace(GroupSums, 'add', (add) => {
        return function (counted, sign) {
          add.call(this, sign < 0 ? { ...counted, amounts: [] } : counted, sign)
        }
      }),
  },
  {
    name: 'totals-write-not-conditional',
    violates: ['A1', 'A2'],
    plan: 'totalsHandovers',
    description: "A former maintainer's late write takes effect, although the record has changed",
    inject: (seams) =>
      seams.replace(KvStore, 'txn', (txn) => {
        return function (request, options) {
          return txn.call(this, isTotalsWrite(request) ? { ...request, if: [] } : request, options)
        }
      }),
  },
  {
    name: 'totals-read-does-not-wait',
    violates: ['A1'],
    plan: 'totalsHandovers',
    description: 'A default read returns the stored sums without waiting for the cursor',
    inject: (seams) =>
      seams.replace(TotalsReader, 'read', (read) => {
        return function (group, call) {
          return read.call(this, group, { ...call, isStale: true })
        }
      }),
  },
  {
    name: 'build-drops-changes',
    violates: ['A1', 'A2'],
    plan: 'totalsBuilds',
    description: 'A build of totals ignores the changes of the keys that it has already scanned',
    inject: (seams) =>
      seams.replace(Ledger, 'apply', (apply) => {
        return function (step) {
          return apply.call(this, this.record.phase === 'scanning' && !step.areNew ? { ...step, changes: [] } : step)
        }
      }),
  },
  {
    name: 'page-applied-after-changes',
    violates: ['A1', 'A2'],
    plan: 'totalsBuilds',
    description: 'A build of totals applies a page after the changes that follow it',
    inject: (seams) => {
      const pages = new WeakMap<Ledger, readonly Change[]>()
      seams.replace(Ledger, 'apply', (apply) => {
        return async function (step) {
          const page = pages.get(this) ?? []
          pages.set(this, step.areNew ? step.changes : [])
          const others = step.areNew ? [] : step.changes.filter(({ name }) => !page.some((each) => each.name === name))
          return apply.call(this, { ...step, areNew: false, changes: [...others, ...page] })
        }
      })
    },
  },
  {
    name: 'lost-history-not-rebuilt',
    violates: ['A1', 'A2'],
    plan: 'totalsAbsences',
    description: 'Totals continue without a new build, although the history does not reach back to them',
    inject: skipRebuilds,
  },
  {
    name: 'restored-totals-not-rebuilt',
    violates: ['A5'],
    plan: 'totalsHandovers',
    description: 'Restored totals continue without a new build, although they lagged behind the backup',
    inject: skipRebuilds,
  },
  {
    name: 'later-values-not-compared',
    violates: ['A2'],
    plan: 'totalsReleases',
    description: "A reader compares its function with the maintainer's only for the values that it finds at first",
    inject: (seams) => seams.replace(UncheckedChanges, 'add', () => () => {}),
  },
  {
    name: 'totals-not-taken-over',
    violates: ['A4'],
    plan: 'totalsHandovers',
    description: 'Only the first process that has declared totals maintains them',
    inject: (seams) => {
      const maintained = new Set<string>()
      seams.replace(Declaration, 'setCandidate', (setCandidate) => {
        return function (isCandidate) {
          if (!isCandidate || !maintained.has(this.definition.id)) setCandidate.call(this, isCandidate)
          if (isCandidate) maintained.add(this.definition.id)
        }
      })
    },
  },
]

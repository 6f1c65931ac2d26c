/** The unapplied entries that name no keys. The node simulator's injected bugs cover those that do. */
import { expect } from 'chai'
import { RangeCheck } from '../../../src/engine/service/range-check.js'
import { encodeMoveEntry, MoveAction } from '../../../src/protocol/entries/move-entry.js'
import { encodeRestoreEntry, RestoreAction } from '../../../src/protocol/entries/restore-entry.js'

describe('RangeCheck', () => {
  function changeBehind(entries: Uint8Array[] | null) {
    const machine = { transactions: { validate: () => null } }
    const command = {} as never
    const check = new RangeCheck({ machine, unappliedEntries: () => entries } as never, [command], 0)
    return check.findChange(command, [{ gte: 'a', lt: 'b', index: 1 }])
  }

  it('reports a conflict behind the freeze of a shard, a restore, or entries that are not in memory', () => {
    expect(changeBehind([encodeMoveEntry(0, 1, { action: MoveAction.freeze, group: 2 })])).to.equal('')
    const restore = encodeRestoreEntry(new Uint8Array(16), { action: RestoreAction.put, entries: [] })
    expect(changeBehind([restore])).to.equal('')
    expect(changeBehind(null)).to.equal('')
  })

  it('reports none behind the other steps of a move', () => {
    expect(changeBehind([encodeMoveEntry(0, 1, { action: MoveAction.release })])).to.equal(null)
  })
})

/** Tests that an archiver gets all changes with their expiries or none, and that a restricted client gets nothing. */
import { expect } from 'chai'
import { ArchiveReader } from '../../../src/engine/machine/archive-reader.js'
import { HistoryBlock } from '../../../src/engine/machine/records/history-block.js'
import { ValueRecord } from '../../../src/engine/machine/records/value-record.js'
import { refusedParts } from '../../../src/protocol/messages/access.js'
import {
  ArchiveForm,
  encodeArchiveRequest,
  readArchiveRequest,
} from '../../../src/protocol/messages/archive-protocol.js'
import { RequestKind } from '../../../src/protocol/messages/kv-protocol.js'

const requestOf = (after: number, until: number) =>
  encodeArchiveRequest({ form: ArchiveForm.changes, shards: [0], after: [after], until: [until] })

/** Reads a history with three writes at each revision from 5 to 8. */
function read(after: number, until: number, { valueBytes = 1, withExpiry = true } = {}) {
  const block = new HistoryBlock(5)
  for (const revision of [5, 6, 7, 8])
    for (const key of 'abc')
      block.add(`\xff\xffv${key}`, new ValueRecord(1, revision, Buffer.alloc(valueBytes)), revision, withExpiry)
  const history = {
    visitBlocks: (_shard: number, _after: number, visit: (block: HistoryBlock) => void) => visit(block),
  }
  return new ArchiveReader(undefined as never, history as never).changes(readArchiveRequest(requestOf(after, until)))
}

describe('the changes for an archive', () => {
  it('end at the requested revision, or at the end of one that fills the page', () => {
    expect(read(4, 6)!.revisions).to.deep.equal([6])
    const { revisions, records } = read(4, 8, { valueBytes: 600_000 })!
    expect(revisions).to.deep.equal([5])
    expect(records!.length).to.be.within(1_800_000, 1_800_100)
  })

  it('are missing if the history begins too late, ends too early, or lacks the expiries', () => {
    expect([read(3, 6), read(4, 9), read(4, 6, { withExpiry: false })]).to.deep.equal([null, null, null])
  })

  it('are refused to a restricted client', () => {
    const rights = { readOnly: false, prefix: Buffer.from('a') }
    expect(refusedParts(rights, RequestKind.archive, requestOf(0, 1))).to.deep.equal([0])
  })
})

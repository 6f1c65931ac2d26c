/**
 * Records the operations that a test performs on the `kv` of real nodes, and checks that the history is linearizable.
 *
 * A history that fails the check is saved as JSON lines, and `npm run history -- FILE` checks it again.
 */
import { writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Node } from '../../src/index.js'
import { type History, recordHistory } from '../../src/testing/history.js'
import { assertLinearizable } from '../../src/testing/history-checker.js'

/**
 * Records all further calls on `node.kv` in the history. Locks and jobs reach the store by other paths, and are not
 * recorded.
 */
export function recordNode(node: Node, history: History, client = node.id): Node {
  Object.defineProperty(node, 'kv', { value: recordHistory(node.kv, history, client) })
  return node
}

/** Throws if the history is not linearizable. The error names the file in which the history was saved. */
export function checkRecorded(history: History): void {
  try {
    assertLinearizable(history.operations)
  } catch (error) {
    const file = join(tmpdir(), `quorate-history-${process.pid}-${Date.now()}.jsonl`)
    writeFileSync(file, history.toLines())
    throw new Error(`${(error as Error).message}\nThe history was saved to ${file}`, { cause: error })
  }
}

/** The public functions that list and undo the outputs of jobs. They check their arguments, and then load undo.ts. */

import { InvalidArgumentError } from '../../base/errors.js'
import { onDemand } from '../../base/on-demand.js'
import { describe } from '../../base/options/messages.js'
import { waitShape } from '../../base/options/option-kinds.js'
import { checkSurplus, checkTimeout, noOptions, takeOptions } from '../../base/options/options.js'
import { workOf } from '../../base/store-work.js'
import type { WaitOptions } from '../../kv/kv.js'
import { declarationOf, type ViewDeclaration } from '../../kv/views/declaration.js'
import { checkJobId } from '../api/job-options.js'
import type { OutputRecord, UndoResult } from '../api/output.js'
import type { AnyView } from '../api/views.js'

const loadUndo = onDemand(() => import('./undo.js'))

/**
 * Lists the runs of jobs that have changed a view and can be undone, with the latest first. A run stays in the list
 * when it has been undone. Each prefix has its own history, apart from the views around it and within it. `timeoutMs`
 * defaults to one minute.
 *
 * @throws InvalidArgumentError if `view` is not a view.
 * @example
 * for (const { jobId, deleted } of await outputHistory(node.kv.view('totals/'))) console.log(jobId, deleted)
 */
export async function outputHistory(view: AnyView, options: WaitOptions = noOptions): Promise<OutputRecord[]> {
  checkSurplus('outputHistory', 2, arguments)
  const [declaration, wait] = [checkView(view), checkWait(options)]
  return (await loadUndo()).listOutputs(declaration, wait)
}

/**
 * Reverses what a job has written to a view: deleted and overwritten keys get their earlier values back, as permanent
 * keys, and added keys are deleted. A key that has since got another value is left alone, so undo several jobs from the
 * latest to the earliest. A key that the application has since deleted comes back too. `jobId` is the generated id of a
 * run, as `outputHistory` lists it.
 *
 * Pass the view that `toKv` got, with its indexes. The call takes many transactions, and can be repeated after a
 * failure. Until it has succeeded, a key whose unique index key changes may be missing. Jobs for the view and other
 * undos wait up to a minute for it. If its process dies or calls `close`, they continue after ten seconds. `shutdown`
 * lets it finish. An inline job does not keep an undo out, and fails instead.
 *
 * `timeoutMs` applies to each step, and defaults to one minute. Temporary files are in the system's temporary directory.
 *
 * @throws UnavailableError `NO_OUTPUT` if `outputHistory` does not list the job.
 * @throws InvalidArgumentError if `jobId` is a job's own `id`, which several runs can share.
 * @throws OutputExistsError while a job writes the view.
 * @throws RefusedError `INDEX_MISMATCH` if the store has an index that the view does not declare.
 * @throws JobFailedError `OUTPUT_FAILED` if an earlier value would violate a unique index. The view is then unchanged.
 * @throws UniqueIndexError if a concurrent write takes a unique index key that an earlier value needs.
 * @example
 * const totals = node.kv.view('totals/')
 * const [latest] = await outputHistory(totals)
 * if (latest !== undefined) await undoOutput(totals, latest.jobId)
 */
export async function undoOutput(view: AnyView, jobId: string, options: WaitOptions = noOptions): Promise<UndoResult> {
  checkSurplus('undoOutput', 3, arguments)
  const [declaration, wait] = [checkView(view), checkWait(options)]
  checkJobId('jobId', jobId)
  const work = workOf(declaration.kv)
  work.undos++
  try {
    return await (await loadUndo()).undo(declaration, jobId, wait)
  } finally {
    work.undos--
  }
}

function checkView(view: unknown): ViewDeclaration {
  const declaration = declarationOf(view)
  if (declaration !== undefined) return declaration
  throw new InvalidArgumentError(`Expected \`view\` to be the view that was passed to toKv, got ${describe(view)}`)
}

function checkWait(options: WaitOptions): WaitOptions {
  const wait = takeOptions(waitShape, options)
  if (wait.timeoutMs !== undefined) checkTimeout('timeoutMs', wait.timeoutMs)
  return wait
}

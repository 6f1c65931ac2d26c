/** The work of the command `totals`. It is loaded on demand, because it needs the code of views and totals. */
import { fromLatin1, toLatin1 } from '../base/bytes.js'
import type { WaitOptions } from '../kv/kv.js'
import { totalsPrefix } from '../protocol/keys/reserved-keys.js'
import { describeLag } from '../status/totals.js'
import { statusOfTotals } from '../totals/status.js'
import type { TotalsStatus } from '../totals/types.js'
import type { Store } from '../view/store.js'
import {
  dropTotals,
  failuresOf,
  listTotals,
  parseTotalsRecord,
  type TotalsRecord,
  totalsRootOf,
} from '../view/stored-totals.js'
import { formatKey } from './key-notation.js'
import type { ViewPattern } from './list-or-drop.js'
import { countOf } from './terminal.js'

interface Listed extends TotalsStatus {
  /** One of the failed values. */
  readonly failure: { readonly printedKey: string; readonly reason: string } | null
}

/** Takes the view from the root, so that totals whose record is missing or unreadable can be dropped. */
async function* matchingTotals(kv: Store, pattern: ViewPattern, wait: WaitOptions) {
  for await (const found of listTotals(kv, toLatin1(Buffer.from(pattern.prefix)), wait)) {
    const encodedView = found.root.slice(totalsPrefix.length, found.root.indexOf('\0'))
    const view = fromLatin1(encodedView).toString()
    if (pattern.matches(view)) yield { ...found, encodedView, view }
  }
}

export async function* list(kv: Store, pattern: ViewPattern, wait: WaitOptions): AsyncGenerator<Listed> {
  for await (const { root, entry } of matchingTotals(kv, pattern, wait)) {
    const record = parseTotalsRecord(entry)
    if (record === undefined) continue
    yield { ...(await statusOfTotals(kv, record, wait)), failure: await failureOf(kv, root, record, wait) }
  }
}

async function failureOf(kv: Store, root: string, record: TotalsRecord, wait: WaitOptions): Promise<Listed['failure']> {
  if (record.failures === 0) return null
  for await (const { name, reason } of failuresOf(kv, root, record.generation, { ...wait, limit: 1 }))
    return { printedKey: formatKey(Buffer.concat([Buffer.from(record.view), fromLatin1(name)])), reason }
  return null
}

export function describe(listed: Listed): string {
  const { view, name, state, values, failedValues, failure } = listed
  const lag = describeLag(listed)
  const figures = [countOf(values, 'value'), failedValues > 0 && `${failedValues} failed`, lag && `lag ${lag}`]
  const cause = failure === null ? '' : `; at the key ${failure.printedKey}: ${failure.reason}`
  return `${view}  ${name}  ${state}: ${figures.filter(Boolean).join(', ')}${cause}`
}

export async function* drop(kv: Store, pattern: ViewPattern, name: string, wait: WaitOptions): AsyncGenerator<string> {
  let isFound = false
  for await (const { root, encodedView, view } of matchingTotals(kv, pattern, wait)) {
    if (root !== totalsRootOf(encodedView, name)) continue
    isFound = true
    await dropTotals(kv, root, wait)
    yield view
  }
  if (!isFound) throw new Error(`No view ${JSON.stringify(pattern.text)} has the totals ${JSON.stringify(name)}`)
}

/** Warns of a doubtful call that may be right, and so cannot be refused, without flooding the log when it is repeated. */
import { oneLine } from './printable.js'

/** An application with a view for each tenant has any number of messages. */
const maxMessagesPerCode = 1000
const reported = new Map<string, Set<string>>()

/** Emits a process warning, once for each `message`. Values that vary belong in `detail`. */
export function warnOnce(code: string, message: string, detail?: string): void {
  const messages = reported.getOrInsertComputed(code, () => new Set<string>())
  if (messages.has(message) || messages.size === maxMessagesPerCode) return
  process.emitWarning(`quorate: ${oneLine(message)}`, { code, detail })
  messages.add(message)
}

/** @internal Lets a test see a warning again. */
export function forgetWarnings(): void {
  reported.clear()
}

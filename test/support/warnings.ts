/** Collects process warnings for tests that expect them. */
import { forgetWarnings } from '../../src/base/warn-once.js'

export type Warning = Error & { readonly code?: string }

/** Collects the messages of warnings with this code while `run` runs. Warnings are not printed meanwhile. */
export async function withWarnings(code: string, run: (messages: readonly string[]) => Promise<void>): Promise<void> {
  const messages: string[] = []
  const collect = (warning: Warning) => {
    if (warning.code === code) messages.push(warning.message)
  }
  forgetWarnings()
  const others = process.listeners('warning')
  process.removeAllListeners('warning').on('warning', collect)
  try {
    await run(messages)
  } finally {
    // Warnings are emitted in the next tick.
    await new Promise((resolve) => process.nextTick(resolve))
    process.off('warning', collect)
    for (const listener of others) process.on('warning', listener)
  }
}

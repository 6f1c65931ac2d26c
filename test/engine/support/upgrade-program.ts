/**
 * A program that upgrades a data directory and kills itself partway. Its arguments are `directory kind trigger number`.
 * The triggers are:
 *
 * - `steps`: it upgrades copies named `directory-1`, `directory-2` and so on, and leaves each one waiting before the
 *   step with its number (upgrade-steps.ts). One SIGKILL then ends them all, which saves a process start for each step.
 * - `progress`: at that progress report. It exits with 0 if the upgrade finishes first.
 * - `later`: that many milliseconds after the first progress report, unless the upgrade finishes first.
 */
import { cpSync } from 'node:fs'
import { type Kind, openAndClose, openInSteps } from './upgrade-steps.js'

const [location, kind, trigger, number] = process.argv.slice(2) as [string, Kind, string, string]
const threshold = Number(number)
const die = () => process.kill(process.pid, 'SIGKILL')

if (trigger === 'steps') {
  /** Keeps the waiting upgrades reachable, because the garbage collector would close their files. */
  const waiting: unknown[] = []
  for (let step = 1; ; step++) {
    const copy = `${location}-${step}`
    cpSync(location, copy, { recursive: true })
    const isFinished = await new Promise<boolean>((resolve, reject) => {
      const wait = () => {
        resolve(false)
        return new Promise<void>((resume) => waiting.push(resume))
      }
      openInSteps(copy, kind, step, wait).then(() => resolve(true), reject)
    })
    if (isFinished) die()
  }
}
let reports = 0
await openAndClose(location, kind, () => {
  reports++
  if (trigger === 'progress' && reports === threshold) die()
  if (trigger === 'later' && reports === 1) setTimeout(die, threshold)
})
process.exit(0)

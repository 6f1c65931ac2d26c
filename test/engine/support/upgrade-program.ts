/**
 * A program that upgrades a data directory and kills itself partway. Its arguments are `directory kind trigger number`.
 * It exits with 0 if the upgrade finishes first. The triggers are:
 *
 * - `step`: before that file system change. In a run of changes of one kind, only the first two count.
 * - `progress`: at that progress report.
 * - `later`: that many milliseconds after the first progress report.
 */
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'

const [location, kind, trigger, number] = process.argv.slice(2) as [
  string,
  'node' | 'local',
  'step' | 'progress' | 'later',
  string,
]
const threshold = Number(number)
const die = () => process.kill(process.pid, 'SIGKILL')

let steps = 0
let run = { name: '', length: 0 }
for (const name of ['copyFile', 'rename', 'rm', 'rmdir', 'writeFile'] as const) {
  const change = fs.promises[name] as (...parameters: unknown[]) => Promise<unknown>
  const counted = (...parameters: unknown[]) => {
    run = { name, length: run.name === name ? run.length + 1 : 1 }
    if (run.length <= 2 && ++steps === threshold && trigger === 'step') die()
    return change(...parameters)
  }
  Object.assign(fs.promises, { [name]: counted })
}
syncBuiltinESMExports()

const { directoryKinds: folderKinds, upgradeDirectory: upgradeFolder } = await import(
  '../../../src/engine/storage/directory/upgrade.js'
)
let reports = 0
await upgradeFolder(location, folderKinds[kind], () => {
  reports++
  if (trigger === 'progress' && reports === threshold) die()
  if (trigger === 'later' && reports === 1) setTimeout(die, threshold)
})
process.exit(0)

/**
 * A process that upgrades a data folder and kills itself on the way: `folder kind moment number`. The moment is `step`,
 * before that change of a name in the folder (of many of one kind in a row the first two count); `progress`, when it is
 * told of it for that time; or `later`, so many milliseconds after it was told for the first time. It exits with 0 when
 * it was done before.
 */
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'

const [location, kind, moment, number] = process.argv.slice(2) as [
  string,
  'node' | 'local',
  'step' | 'progress' | 'later',
  string,
]
const wanted = Number(number)
const die = () => process.kill(process.pid, 'SIGKILL')

let steps = 0
let row = { name: '', length: 0 }
for (const name of ['copyFile', 'rename', 'rm', 'rmdir', 'writeFile'] as const) {
  const change = fs.promises[name] as (...parameters: unknown[]) => Promise<unknown>
  const counted = (...parameters: unknown[]) => {
    row = { name, length: row.name === name ? row.length + 1 : 1 }
    if (row.length <= 2 && ++steps === wanted && moment === 'step') die()
    return change(...parameters)
  }
  Object.assign(fs.promises, { [name]: counted })
}
syncBuiltinESMExports()

const { folderKinds, upgradeFolder } = await import('../../../src/engine/storage/directory/upgrade.js')
let told = 0
await upgradeFolder(location, folderKinds[kind], () => {
  told++
  if (moment === 'progress' && told === wanted) die()
  if (moment === 'later' && told === 1) setTimeout(die, wanted)
})
process.exit(0)

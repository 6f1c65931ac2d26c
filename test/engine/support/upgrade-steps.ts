/**
 * Opens a data directory step by step, so that a test can stop the upgrade or fill the disk before any change. A step
 * is a write to a LevelDB or a change to a file. In a run of file changes of one kind, only the first two are steps.
 *
 * Invariant: only the calls that `openInSteps` makes are intercepted, although the replacements are global.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { Level } from '../../../src/engine/storage/leveldb/level.js'
import type { OnUpgrade } from '../../../src/index.js'
import { openLocalStore } from '../../../src/node/local-store.js'

export type Kind = 'node' | 'local'
type AnyFunction = (this: unknown, ...parameters: unknown[]) => unknown

const hooks = new AsyncLocalStorage<(name: string) => Promise<void>>()

function intercept(owner: object, name: string, isChange = (_parameters: unknown[]) => true): void {
  const original = Reflect.get(owner, name) as AnyFunction
  const intercepted: AnyFunction = function (...parameters) {
    const before = isChange(parameters) ? hooks.getStore() : undefined
    const call = () => original.apply(this, parameters)
    return before === undefined ? call() : before(owner === fs || owner === fs.promises ? name : 'batch').then(call)
  }
  Reflect.set(owner, name, intercepted)
}

for (const name of ['copyFile', 'rename', 'rm', 'rmdir', 'writeFile']) intercept(fs.promises, name)
intercept(fs.promises, 'open', ([, flags]) => flags === 'w')
intercept(fs, 'write')
syncBuiltinESMExports()
const { batch } = Level.prototype
Level.prototype.batch = function () {
  const result = batch.call(this)
  intercept(result, 'write')
  return result
}

/** Opens and closes a data directory, which upgrades it. A node's replicas are not started. */
export async function openAndClose(location: string, kind: Kind, onUpgrade: OnUpgrade = () => {}): Promise<void> {
  // `openLocal` would leave the context that carries the hooks. Counting downtime would add records after the upgrade.
  const opened = await (kind === 'local'
    ? openLocalStore({ location, onUpgrade }, { countsDowntime: false })
    : DataDirectory.open(location, undefined, 1024 * 1024, onUpgrade))
  await opened.close()
}

/** Like `openAndClose`, but the changes from this step on wait for `interrupt`, which is called at most once. */
export function openInSteps(location: string, kind: Kind, step: number, interrupt: () => Promise<void>): Promise<void> {
  let steps = 0
  let run = { name: '', length: 0 }
  let interrupted: Promise<void> | undefined
  const before = async (name: string) => {
    run = { name, length: run.name === name ? run.length + 1 : 1 }
    if ((name === 'batch' || run.length <= 2) && ++steps === step) interrupted = hooks.exit(interrupt)
    await interrupted
  }
  return hooks.run(before, () => openAndClose(location, kind))
}

/** The command `locks`, which lists the holders and waiters of a cluster's locks. */
import { printable } from '../base/printable.js'
import type { LockInspection, LockWaiter } from '../lock/types.js'
import { clusterOptions, openClient, storeOptions } from './client.js'
import type { Command } from './command.js'
import { timeoutOf } from './options.js'

export const keyPrefixOption = 'the `locks.prefix` option of the application (default: quorate/lock/)'

export const locks: Command = {
  usage: '[<name prefix>] --seeds <address>,…',
  options: {
    ...clusterOptions,
    'timeout-ms': storeOptions['timeout-ms'],
    'key-prefix': keyPrefixOption,
    json: 'print one line of JSON for each lock',
  },
  flags: ['json'],
  arguments: 0,
  more: 1,
  examples: ['quorate locks --seeds 127.0.0.1:7001', 'quorate locks reports/ --json --seeds 127.0.0.1:7001'],
  async run([prefix], cliOptions, print) {
    const { json, 'key-prefix': keyPrefix } = cliOptions
    const timeout = timeoutOf(cliOptions)
    const node = await openClient(cliOptions, {
      ...timeout,
      locks: keyPrefix === undefined ? {} : { prefix: keyPrefix },
    })
    const found = await node.locks.list({ ...timeout, prefix: prefix ?? '' }).finally(() => node.close())
    found.sort((left, right) => (left.name < right.name ? -1 : 1))
    for (const lock of found) await print(json ? toJsonLine(lock) : describeLock(lock))
    return 0
  },
}

/** A token is a string, because it may exceed the integers that JSON readers keep exact. */
function toJsonLine({ name, holders = [], waiters }: LockInspection): string {
  const described = holders.map(({ token, ...holder }) => ({ ...holder, token: `${token}` }))
  return JSON.stringify({ name, holders: described, waiters })
}

function describeLock({ name, holders = [], waiters }: LockInspection): string {
  return [
    name,
    ...holders.map(
      (holder) => `  holder: ${describeClient(holder)}, token ${holder.token}, lease ends in ${holder.leaseLeftMs} ms`,
    ),
    ...waiters.map((waiter) => `  waiter: ${describeClient(waiter)}`),
  ]
    .map(printable)
    .join('\n')
}

function describeClient({ label, mode, host, process, sinceMs }: LockWaiter): string {
  return `${label} (process ${process} on ${host}), ${mode}, requested ${new Date(sinceMs).toJSON()}`
}

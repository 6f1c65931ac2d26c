/**
 * The commands for operators: `safe-to-stop`, `drain`, `undrain` and `remove-node` on a running cluster, and `inspect`
 * and `recover` on a data directory.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { InvalidArgumentError } from '../base/errors.js'
import { printable } from '../base/printable.js'
import type { FolderInspection } from '../cluster/recovery.js'
import { clusterOptions, withClient } from './client.js'
import type { Command } from './command.js'
import { type CliOptions, timeoutOf } from './options.js'
import { describeAtomicity, exitCodeWithLosses } from './salvage.js'

function departureOf(cliOptions: CliOptions) {
  return { ...timeoutOf(cliOptions), force: cliOptions['force'] !== undefined }
}

export const safeToStop: Command = {
  usage: '<id> --seeds <address>,…',
  options: {
    ...clusterOptions,
    wait: 'wait until it is safe, by default for up to ten minutes',
    'timeout-ms': 'give up after this many milliseconds',
    json: 'print the result as JSON',
  },
  flags: ['wait', 'json'],
  arguments: 1,
  examples: ['quorate safe-to-stop c --wait --seeds 127.0.0.1:7001,127.0.0.1:7002'],
  run: ([id], cliOptions, print) =>
    withClient(cliOptions, async ({ cluster }) => {
      const check = await cluster.checkStop(id!, { ...timeoutOf(cliOptions), wait: cliOptions['wait'] !== undefined })
      const lines = [`it is ${check.isSafe ? 'safe' : 'not safe'} to stop node ${id}`, ...check.reasons]
      await print(cliOptions['json'] ? JSON.stringify(check) : lines.map(printable).join('\n'))
      return check.isSafe ? 0 : 1
    }),
}

export const drain: Command = {
  usage: '<id> --seeds <address>,…',
  options: {
    ...clusterOptions,
    'timeout-ms': 'give up after this many milliseconds',
    force: 'drain the node even if unreachable nodes would leave a group without a majority',
  },
  flags: ['force'],
  arguments: 1,
  examples: ['quorate drain c --seeds 127.0.0.1:7001'],
  run: ([id], cliOptions) =>
    withClient(cliOptions, async ({ cluster }) => {
      await cluster.drain(id!, departureOf(cliOptions))
      return `node ${id} is draining; it holds no data once quorate status shows it as drained`
    }),
}

export const undrain: Command = {
  usage: '<id> --seeds <address>,…',
  options: { ...clusterOptions, 'timeout-ms': 'give up after this many milliseconds' },
  arguments: 1,
  examples: ['quorate undrain c --seeds 127.0.0.1:7001'],
  run: ([id], cliOptions) =>
    withClient(cliOptions, async ({ cluster }) => {
      await cluster.undrain(id!, timeoutOf(cliOptions))
      return `node ${id} can hold replicas again`
    }),
}

export const removeNode: Command = {
  usage: '<id> --seeds <address>,…',
  options: {
    ...clusterOptions,
    'timeout-ms': 'give up after this many milliseconds',
    force: 'remove the node even if unreachable nodes would leave a group without a majority',
  },
  flags: ['force'],
  arguments: 1,
  examples: ['quorate remove-node d --seeds 127.0.0.1:7001'],
  run: ([id], cliOptions) =>
    withClient(cliOptions, async ({ cluster }) => {
      const ids = cluster.nodes().map((node) => node.id)
      // The call is made in any case, because the seed's list of nodes may be stale.
      await cluster.remove(id!, departureOf(cliOptions))
      if (ids.includes(id!)) return `node ${id} was removed`
      return `node ${id} is not in the cluster, whose nodes are ${ids.join(', ')}`
    }),
}

function describeDirectory({ nodeId, clusterId, groups, missing }: FolderInspection): string {
  return [
    `node ${nodeId} of cluster ${clusterId}`,
    ...groups.map(
      ({ group, lastTerm, lastIndex, voters }) =>
        `group ${group}: last term ${lastTerm}, last index ${lastIndex}, voters ${voters.join(', ')}`,
    ),
    ...(missing.length === 0 ? [] : [`groups missing from this directory: ${missing.join(', ')}`]),
  ].join('\n')
}

/** Opening a directory creates it, so check first that the path is not misspelled. */
function checkDirectory(location: string): void {
  if (!existsSync(join(location, 'state'))) throw new InvalidArgumentError(`There is no node data in ${location}`)
}

export const inspect: Command = {
  usage: '<directory>',
  options: { json: 'print the description as JSON' },
  flags: ['json'],
  arguments: 1,
  examples: ['quorate inspect ./data/a'],
  run: async ([location], cliOptions) => {
    checkDirectory(location!)
    const { inspectFolder } = await import('../cluster/recovery.js')
    const found = await inspectFolder({ location: location! })
    return cliOptions['json'] ? JSON.stringify(found) : describeDirectory(found)
  },
}

export const recover: Command = {
  usage: '<directory>… --to <file>, or <directory> --yes',
  options: {
    to: 'write a backup to this new file, and change no directory; exits with 3 if data is lost or in doubt',
    temporary: 'with --to, where to keep working copies of the directories; default: beside the file',
    'timeout-ms': 'with --to, give up after this many milliseconds',
    yes: 'without --to, confirm that the majority is permanently lost and that this is the most up-to-date survivor; exits with 3 if transactions are in doubt',
    'accept-lost-groups': 'continue even if the directories lack some groups or shards; their keys are lost',
    json: 'print the result as JSON',
  },
  flags: ['yes', 'accept-lost-groups', 'json'],
  arguments: 1,
  more: true,
  examples: ['quorate recover ./data/c ./data/d ./data/e --to ./recovered', 'quorate recover ./data/a --yes'],
  run: async (locations, cliOptions, print) => {
    if (cliOptions['to'] !== undefined)
      return (await import('./recover-to-file.js')).recoverToFile(locations, cliOptions, print)
    if (locations.length > 1)
      throw new InvalidArgumentError(
        `Unexpected argument "${locations[1]}". Several directories are merged into a backup: pass --to`,
      )
    for (const name of ['temporary', 'timeout-ms'])
      if (cliOptions[name] !== undefined) throw new InvalidArgumentError(`--${name} applies only with --to`)
    if (!cliOptions['yes'])
      throw new InvalidArgumentError(
        'Recovery from one directory discards the writes that only other nodes have: name all survivors and --to FILE, or pass --yes to confirm',
      )
    const [location] = locations
    checkDirectory(location!)
    const acceptLostGroups = cliOptions['accept-lost-groups'] !== undefined
    const { recoverFromQuorumLoss } = await import('../cluster/recovery.js')
    const done = await recoverFromQuorumLoss({ location: location!, acceptLostGroups })
    const exitCode = done.mayHavePartialTransactions ? exitCodeWithLosses : 0
    // The exit code must hold even if the reader closes the pipe now.
    process.exitCode = exitCode
    const lines = [describeDirectory(done), ...describeAtomicity(done), `the new cluster id is ${done.newClusterId}`]
    await print(cliOptions['json'] ? JSON.stringify(done) : lines.join('\n'))
    return exitCode
  },
}

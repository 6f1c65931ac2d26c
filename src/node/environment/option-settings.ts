/**
 * The table of the flags and variables that stand for the library's options. The commands and `open` look up the
 * options that a message names here, and add the result to the message.
 */
import { type NamedOption, optionsNamedIn } from '../../base/message-text.js'
import { serveOptions, variableOf } from './setting-table.js'

/** The flags that are not named after their option. */
export const otherFlags: ReadonlyMap<string, string> = new Map([
  ['at', 'restore-at'],
  ['bootstrap.nodes', 'bootstrap'],
  ['cluster', 'restore-cluster'],
  ['intervalMs', 'archive-interval-ms'],
  ['jobStorage.allow', 'job-storage'],
  ['keepExpired', 'restore-keep-expired'],
  ['location', 'data'],
  ['restoreFrom', 'restore'],
  ['retentionMs', 'archive-retention-ms'],
  ['taskHeapBytes', 'task-heap'],
  ['temporaryFolder', 'temporary'],
])

/** The variables that apply also where there is no flag. Credentials never have one. */
export const variables: ReadonlyMap<string, string> = new Map([
  ['clients', 'QUORATE_CLIENTS_FILE'],
  ['clusterId', 'QUORATE_CLUSTER_ID'],
  ['encryptionKey', 'QUORATE_ARCHIVE_KEY'],
  ['longDowntime', 'QUORATE_LONG_DOWNTIME'],
  ['secret', 'QUORATE_SECRET'],
  ['tls', 'QUORATE_TLS_*'],
  ['tls.ca', 'QUORATE_TLS_CA'],
  ['tls.cert', 'QUORATE_TLS_CERT'],
  ['tls.key', 'QUORATE_TLS_KEY'],
])

/** Returns the property of `flags` that stands for an option, if there is one. */
export function flagFor(option: string, flags: object): string | undefined {
  const kebabCase = option.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)
  return [kebabCase, otherFlags.get(option)].find((flag) => flag !== undefined && Object.hasOwn(flags, flag))
}

/** Returns the entry of `variables` for an option, or the variable that names a file with its value, if that is set. */
export function variableFor({ name, value }: NamedOption, environment: NodeJS.ProcessEnv): string | undefined {
  // These variables can only turn something on.
  const variable = value === 'false' ? undefined : variables.get(name)
  return variable !== undefined && environment[`${variable}_FILE`] !== undefined ? `${variable}_FILE` : variable
}

/** Returns what `open` adds to a message that names these options. It is empty if none of them has a variable. */
export function variableHint(options: readonly NamedOption[], environment: NodeJS.ProcessEnv): string {
  const names = options.map((option) => {
    const flag = flagFor(option.name, serveOptions)
    return flag === undefined ? variableFor(option, environment) : variableOf(flag)
  })
  return hintOf('environment', names)
}

/** Adds the variables to a line of the log. */
export function withVariableHint(line: string, environment: NodeJS.ProcessEnv): string {
  return line + variableHint(optionsNamedIn(line), environment)
}

/** Formats the distinct items as an addition to a message. It is empty if there are none. */
export function hintOf(label: string, items: readonly (string | undefined)[]): string {
  const distinct = new Set(items.filter((item) => item !== undefined))
  return distinct.size === 0 ? '' : ` [${label}: ${[...distinct].join(', ')}]`
}

/**
 * Checks the whole environment against the setting table, before `open` or any command reads a part of it.
 *
 * Invariants:
 * 1. A variable that is present has a value, unless the table lets it be empty. A template leaves a variable empty when
 *    its source is missing, and treating that as unset would end backups or authentication.
 * 2. No error repeats a value, which may be a secret.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { likelyName } from '../../base/options/messages.js'
import { refuseShellSyntax } from '../../base/options/options.js'
import { knownVariables, mayBeEmpty, pathVariables } from './setting-table.js'

/** Throws InvalidArgumentError if a variable is empty, unexpanded or misspelled. */
export function checkVariables(environment: NodeJS.ProcessEnv): void {
  for (const [name, value = ''] of Object.entries(environment)) {
    checkName(name)
    if (!knownVariables.includes(name)) {
      // `quorate lock` describes its lock to its program, which may run other commands.
      if (!describesService(name, value) && !name.startsWith('QUORATE_LOCK_')) checkUnknown(name, environment)
    } else if (value.trim() === '' && !mayBeEmpty.includes(name))
      throw new InvalidArgumentError(`${name} is empty: give it a value, or remove the variable`)
    else checkExpanded(name, name, value)
  }
}

/** Refuses a setting that would be ignored, because Node.js has read more than its name from an environment file. */
function checkName(name: string): void {
  // The mark of UTF-16 is not valid UTF-8, and the rest of such a file is lost at its first zero byte.
  if (name.startsWith('\uFFFD\uFFFD'))
    throw new InvalidArgumentError('An environment file is in UTF-16, which Node.js cannot read: save it as UTF-8')
  // A name such as `billing.AWS_REGION` is the application's own.
  const [, before, meant] = /^(.*[^\w.-])(QUORATE_\w+|AWS_\w+|NODE_ENV)\W*$/s.exec(name) ?? []
  if (before === undefined) return
  throw new InvalidArgumentError(
    before.startsWith('\uFEFF')
      ? `The name of ${meant} begins with a byte order mark: save the environment file as UTF-8 without one`
      : `The name of ${meant} has other text before it: write each line of the environment file as NAME=value`,
  )
}

/** Checks the value of a variable, or of its flag. `label` names the one that was used. */
export function checkExpanded(variable: string, label: string, value: string): void {
  // A secret may have any characters, but one that is only a reference could be guessed.
  const isReference = /^["']?(?:\$\{.*\}|\$\(.*\)|\$[A-Z_][A-Z\d_]*|%[A-Za-z_]\w*%|\{\{.*\}\}|`.*`)["']?$/.test(
    value.trim(),
  )
  if (isReference || pathVariables.includes(variable)) refuseShellSyntax(label, value)
  if (!pathVariables.includes(variable)) return
  if (/\s#/.test(value)) throw new InvalidArgumentError(`${label} has a comment: put it on a line of its own`)
  if (/^(?:true|false|on|off|yes|no|none|null|undefined)$/i.test(value.trim()))
    throw new InvalidArgumentError(`${label} is not a switch: give it a name, or remove it`)
}

function checkUnknown(name: string, environment: NodeJS.ProcessEnv): void {
  // Ignoring one of these would restore something else, or leave an archive without its key or its retention.
  const [family] = /^QUORATE_(?:ARCHIVE|RESTORE)(?=_)/.exec(name) ?? []
  if (family !== undefined)
    throw new InvalidArgumentError(
      `Unknown environment variable ${name}: remove it, or use one of ${knownVariables.filter((each) => each.startsWith(family)).join(', ')}`,
    )
  const meant = meantBy(name)
  if (meant !== undefined && !environment[meant]?.trim())
    throw new InvalidArgumentError(`Unknown environment variable ${name}: did you mean ${meant}?`)
}

/** Kubernetes describes each Service in variables that start with its name. */
const describesService = (name: string, value: string) =>
  /^[a-z]+_+PORT$|SERVICE_(?:HOST|PORT)|PORT_\d/i.test(name) || /PORT=(?:tcp|udp|sctp):/.test(`${name}=${value}`)

/** Returns the known variable of which this unknown one is a near miss. */
function meantBy(name: string): string | undefined {
  const [, prefix, rest] = /^(q[a-z]+)_+(.+)$/i.exec(name) ?? []
  if (prefix === undefined || likelyName(prefix, ['quorate']) === undefined) return undefined
  // `likelyName` knows the usual names of a data directory as those of `location`.
  const stems = knownVariables.map((each) =>
    each === 'QUORATE_DATA' ? 'location' : stemOf(each.slice('QUORATE_'.length)),
  )
  const stem = likelyName(stemOf(rest!), [...stems, 'data'])
  return stem === 'data' ? 'QUORATE_DATA' : knownVariables[stems.indexOf(stem!)]
}

const stemOf = (name: string) => name.replaceAll('_', '').toLowerCase()

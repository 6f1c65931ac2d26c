/**
 * Decides from the environment whether `open` starts a local store, a member or a client.
 *
 * Invariant: a process that may be meant for a cluster never gets a local store, whose locks would exclude nobody.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { isProductionIn } from '../open-node.js'
import { credentialVariables, type ServeOption, serveOptions, variableOf } from './setting-table.js'

export type StoreRole = 'local' | 'member' | 'client'

const settings = Object.keys(serveOptions) as ServeOption[]
const variablesOf = (names: RegExp) => settings.filter((name) => names.test(name)).map(variableOf)

const roleVariables = [...settings.map(variableOf), ...credentialVariables]
const identifying = variablesOf(/^(?:id|bootstrap|listen|advertise)$/)
/** A client has no use for the settings of directories and tasks, but they may be part of an image that all roles use. */
const ofEveryRole = variablesOf(/^(?:http|max-|job|workers|task-|cache-|disk-|directory-|open-|long-)/)
const allowed = {
  local: [...ofEveryRole, ...variablesOf(/^(?:data|archive|restore|shards)/)],
  client: [...ofEveryRole, ...variablesOf(/^(?:seeds|cluster-id|transport|insecure-)/), ...credentialVariables],
}

const asMember = 'QUORATE_ID and QUORATE_BOOTSTRAP for a member'
const choices = `set ${asMember}, or QUORATE_SEEDS for a client`

/** Throws InvalidArgumentError if the configuration is partial or contradictory. */
export function roleOf(environment: NodeJS.ProcessEnv): StoreRole {
  const isSet = (name: string) => Boolean(environment[name]?.trim())
  const stated = environment['QUORATE_ROLE']?.trim()
  // A script may run as a client in the environment of a member.
  if (stated === 'member' || stated === 'client') return stated
  if (stated !== undefined && stated !== 'local')
    throw new InvalidArgumentError(`Expected QUORATE_ROLE to be local, member or client, got "${stated}"`)
  if (stated === undefined && identifying.some(isSet)) return 'member'
  const role = stated ?? (isSet('QUORATE_SEEDS') ? 'client' : 'local')
  const surplus = roleVariables.find((name) => isSet(name) && !allowed[role].includes(name))
  if (surplus !== undefined && role === 'client')
    throw new InvalidArgumentError(
      `${surplus} applies only to a member: set QUORATE_ID and QUORATE_LISTEN to join as one, or QUORATE_ROLE=client`,
    )
  if (surplus !== undefined)
    throw new InvalidArgumentError(
      `${surplus} applies only to a cluster: unset it, or ${stated ? 'unset QUORATE_ROLE=local' : choices}`,
    )
  if (role === 'local' && stated === undefined && isProductionIn(environment))
    throw new InvalidArgumentError(
      `No cluster is configured, and NODE_ENV is production: ${choices}, or QUORATE_ROLE=local for a store and locks that no other process shares`,
    )
  return role
}

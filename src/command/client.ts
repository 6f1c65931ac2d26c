/**
 * How commands reach a store: a cluster, or a folder that nobody has open.
 *
 * Here and in the commands, what takes long to load is imported where it is used: help, a wrong word and small commands
 * do without it.
 */
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { InvalidArgumentError, messageOf, QuorateError } from '../base/errors.js'
import type { WaitOptions } from '../engine/kv/kv.js'
import type { Store } from '../engine/kv/store.js'
import type { LocksOptions } from '../lock/index.js'
import type { LocalStore } from '../node/local.js'
import type { Node } from '../node/node.js'
import type { TcpCertificates } from '../transport/tcp.js'
import { type Given, timeoutOf } from './options.js'

export const seedsOption =
  'addresses of nodes of the cluster, with commas between them; its secret is in QUORATE_SECRET'
export const storeOptions = {
  seeds: seedsOption,
  local: 'or the folder of a store without replication, which nobody has open',
  'timeout-ms': 'gives up after so many milliseconds',
}

const certificateVariables = ['QUORATE_TLS_KEY', 'QUORATE_TLS_CERT', 'QUORATE_TLS_CA']

/** `seeds`: addresses of nodes, with commas between them. */
export async function openClient(
  list: string,
  { timeoutMs, locks = {} }: WaitOptions & { readonly locks?: LocksOptions } = {},
): Promise<Node> {
  const seeds = list.trim().split(/[\s,]+/)
  const wrong = seeds.find((seed) => !/^.+:[0-9]+$/.test(seed))
  if (wrong !== undefined) throw new InvalidArgumentError(`--seeds are addresses like 127.0.0.1:7001, not ${wrong}`)
  const [{ openNode }, { tcp }] = await Promise.all([import('../node/node.js'), import('../transport/tcp.js')])
  // Not an option: other users of the machine see those.
  const { QUORATE_SECRET: secret } = process.env
  const tls = await readCertificates()
  const transport = tcp({ ...(secret !== undefined && { secret }), ...(tls && { tls }) })
  const limit = timeoutMs === undefined ? {} : { openTimeoutMs: timeoutMs }
  try {
    return await openNode({ role: 'client', seeds, transport, locks, ...limit })
  } catch (error) {
    const isLocked = error instanceof QuorateError && error.code === 'UNAUTHENTICATED'
    if (!isLocked || secret !== undefined || tls !== undefined) throw error
    const advice = `the cluster has a secret: set QUORATE_SECRET; or certificates: set ${certificateVariables.join(', ')}`
    throw new InvalidArgumentError(advice, error.code, { cause: error })
  }
}

/** The files that the environment names, if it does. */
async function readCertificates(): Promise<TcpCertificates | undefined> {
  if (certificateVariables.every((name) => !process.env[name])) return undefined
  const files: string[] = []
  for (const name of certificateVariables) {
    const path = process.env[name]
    if (!path) throw new InvalidArgumentError(`${name} is not set: certificates need three files`)
    try {
      files.push(await readFile(path, 'utf8'))
    } catch (cause) {
      throw new InvalidArgumentError(`${name} cannot be read: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
    }
  }
  const [key, cert, ca] = files as [string, string, string]
  return { key, cert, ca }
}

export async function withClient<Result>(given: Given, run: (node: Node) => Promise<Result>): Promise<Result> {
  if (given['seeds'] === undefined) throw new InvalidArgumentError('expected --seeds')
  const node = await openClient(given['seeds'], timeoutOf(given))
  return run(node).finally(() => node.close())
}

/** Opens the store in a folder, which must be there: opening makes one, and nobody wants that of a misspelt name. */
export async function openStored(location: string): Promise<LocalStore> {
  const { localFolder } = await import('../engine/storage/directory/data-directory.js')
  if (!existsSync(join(location, localFolder)))
    throw new InvalidArgumentError(`there is no store without replication in ${location}`)
  const { openLocal } = await import('../node/local.js')
  return openLocal({ location })
}

/** A command is for a cluster or for a folder. */
export function checkPlace({ seeds, local }: Given): void {
  if ((seeds === undefined) === (local === undefined))
    throw new InvalidArgumentError('expected either --seeds or --local')
}

/** The keys of a cluster or of a folder. */
export async function withKeys<Result>(given: Given, run: (kv: Store) => Promise<Result>): Promise<Result> {
  const { local } = given
  checkPlace(given)
  if (local === undefined) return withClient(given, ({ kv }) => run(kv))
  const store = await openStored(local)
  return run(store.kv).finally(() => store.close())
}

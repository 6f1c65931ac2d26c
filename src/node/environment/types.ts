/** The options of `open`. */

import type { TransportFactory } from '../../transport/module.js'
import type { Address, Transport } from '../../transport/transport.js'
import type { DataOptions, MemberOptions, OpeningOptions } from '../options.js'

/** What `open` and the commands pass to the function that creates a transport. A client gets neither address. */
export interface TransportSettings {
  /** `QUORATE_LISTEN`, or else the member's address in `QUORATE_BOOTSTRAP`. */
  readonly listen?: Address
  /** `QUORATE_ADVERTISE`. */
  readonly advertise?: Address
}

/** Options of `open`. Each takes effect where it applies: a client has no directory, and a local store no transport. */
export interface OpenOptions
  extends OpeningOptions,
    Omit<DataOptions, 'openDatabase'>,
    Pick<
      MemberOptions,
      'requestTimeoutMs' | 'attemptTimeoutMs' | 'openTimeoutMs' | 'limits' | 'tuning' | 'locks' | 'logger' | 'thread'
    > {
  /** The data directory, unless `QUORATE_DATA` is set. Default: `./data/ID` for a member, and else `./data`. */
  readonly location?: string | undefined
  /**
   * A transport, a function that creates one, or the URL of a module with such a function as its default export. Only a
   * module can run on the engine's thread. Default: the module in `QUORATE_TRANSPORT`, or else `tcp()`.
   */
  readonly transport?: Transport | TransportFactory<TransportSettings> | URL | undefined
  /**
   * The variables to read in place of `process.env`, including `NODE_ENV` and `AWS_*`. An `undefined` value counts as
   * empty. Only `QUORATE_LEVELDB` belongs to the process. Default: `process.env`.
   */
  readonly env?: Readonly<Record<string, string | undefined>> | undefined
}

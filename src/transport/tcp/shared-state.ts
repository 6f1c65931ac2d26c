/** What a TCP transport shares with its copy in another thread (../portable.ts): its options and its counters. */
import { inspect } from 'node:util'
import { isBytes } from '../../base/bytes.js'
import { TcpCounters } from './connection.js'
import type { TcpSecurity } from './credentials.js'
import type { TcpOptions } from './options.js'

/**
 * Returns validated options as plain data, which later changes to the caller's arrays and buffers do not affect. Each
 * field is read by name: structured cloning would drop one that is inherited, such as the `prefix` of a client.
 */
export function plainOptions({ onRefused: _onRefused, runtime: _runtime, ...options }: TcpOptions): TcpOptions {
  return { ...options, ...plainSecurity(options) }
}

export function plainSecurity({ secret, tls, clients, insecureAllowPlain }: TcpSecurity): TcpSecurity {
  return copyFields({
    secret,
    tls: tls && copyFields({ key: tls.key, cert: tls.cert, ca: tls.ca }),
    clients: clients?.map(({ secret, name, readOnly, prefix }) => copyFields({ secret, name, readOnly, prefix })),
    insecureAllowPlain,
  })
}

/** Omits undefined fields, which some options reject. */
function copyFields<Fields extends object>(
  fields: Fields,
): { [Name in keyof Fields]: Exclude<Fields[Name], undefined> } {
  const copy = (value: unknown) => (isBytes(value) ? Uint8Array.from(value) : Array.isArray(value) ? [...value] : value)
  const entries = Object.entries(fields).filter(([, value]) => value !== undefined)
  return Object.fromEntries(entries.map(([name, value]) => [name, copy(value)])) as never
}

const counterNames = Object.keys(new TcpCounters()) as (keyof TcpCounters)[]

/** Returns shared memory that holds the current values of the counters. */
export function counterMemory(counters: TcpCounters): SharedArrayBuffer {
  const memory = new SharedArrayBuffer(Float64Array.BYTES_PER_ELEMENT * counterNames.length)
  new Float64Array(memory).set(counterNames.map((name) => counters[name]))
  return memory
}

/** Keeps the counters in shared memory, and returns a function that makes them plain numbers again. */
export function shareCounters(counters: TcpCounters, memory: SharedArrayBuffer): () => void {
  const values = new Float64Array(memory)
  for (const [index, name] of counterNames.entries())
    Object.defineProperty(counters, name, { get: () => values[index], set: (value) => (values[index] = value) })
  // `console.log` would print the accessors instead of their values.
  const show = () => Object.assign(new TcpCounters(), counters)
  Object.defineProperty(counters, inspect.custom, { value: show, configurable: true })
  return () => {
    for (const name of counterNames) Object.defineProperty(counters, name, { value: counters[name], writable: true })
    Reflect.deleteProperty(counters, inspect.custom)
  }
}

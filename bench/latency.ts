/**
 * Measures the latency of single calls between three node processes that are some distance apart. All their
 * connections go through a proxy in this process, which delays the bytes of each direction by half a round trip.
 *
 * 1. The first node leads both groups. The run fails if that changes.
 * 2. The reported round trip time is measured through the same proxy, because its timers fire late.
 */
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { freeAddresses, type Workspace } from '../scripts/workspace.js'
import { clientEnd, LinkProxy } from '../test/processes/support/link-proxy.js'
import type { LatencyArgument, LatencyOperation } from './latency-process.js'
import { type CellResult, measureCount } from './load.js'
import { markdownTable } from './report.js'
import { memberNames } from './systems.js'

export interface Latencies {
  readonly roundTripMs: number
  readonly measuredRoundTripMs: number
  readonly rows: readonly { operation: LatencyOperation; leader: CellResult; follower: CellResult }[]
}

const operations: readonly LatencyOperation[] = [
  'put',
  'get',
  'lease get',
  'stale get',
  'transaction in one group',
  'transaction over two groups',
  'lock and release',
]
const echo = 'echo'

/** Measures the median round trip time to a server that listens on `target`, through the proxy's `address`. */
async function measureRoundTrip({ address, target }: { address: string; target: string }): Promise<number> {
  const endpoint = (text: string) => ({ host: text.split(':')[0]!, port: Number(text.split(':')[1]) })
  const server = createServer({ noDelay: true }, (socket) => socket.pipe(socket)).listen(endpoint(target))
  await once(server, 'listening')
  const socket = connect({ ...endpoint(address), noDelay: true })
  const ping = () => {
    socket.write('This is not a hello, so the proxy passes it on.')
    return once(socket, 'data')
  }
  const { p50Ms } = await measureCount(ping, 50, 1)
  socket.end()
  await once(server.close(), 'close')
  return p50Ms
}

export async function measureLatencies(
  workspace: Workspace,
  roundTripsMs: readonly number[],
  progress: (line: string) => void,
): Promise<Latencies[]> {
  const ids = [echo, ...memberNames]
  const addresses = await freeAddresses(2 * ids.length)
  const proxied = ids.map((id, at) => ({ id, address: addresses[2 * at]!, target: addresses[2 * at + 1]! }))
  const proxy = new LinkProxy(proxied, 1)
  try {
    await proxy.open()
    const nodes = proxied.slice(1).map(({ id, address }) => ({ id, address }))
    const members = await Promise.all(
      proxied.slice(1).map(({ id, target }) => {
        const argument: LatencyArgument = { id, location: join(workspace.directory, id), listen: target, nodes }
        return workspace.fork(id, new URL('./latency-process.js', import.meta.url), { argument })
      }),
    )
    const [leader, follower] = [members[0]!, members[1]!]
    await leader.call('prepare')
    await leader.call('lead')
    await follower.call('prepare')
    const results: Latencies[] = []
    for (const roundTripMs of roundTripsMs) {
      for (const link of [...proxy.links(), proxy.link(clientEnd, echo)]) link.set({ delayMs: roundTripMs / 2 })
      const measuredRoundTripMs = await measureRoundTrip(proxied[0]!)
      const rows: Latencies['rows'][number][] = []
      for (const operation of operations) {
        progress(`${roundTripMs} ms: ${operation}`)
        const cell = { operation, calls: roundTripMs < 10 ? 200 : 100 }
        rows.push({
          operation,
          leader: await leader.call<CellResult>('measure', cell),
          follower: await follower.call<CellResult>('measure', cell),
        })
        if ((await leader.call<number>('groupsLed')) !== 2)
          throw new Error('A leader changed during the measurement. Run it again on a quieter machine.')
      }
      results.push({ roundTripMs, measuredRoundTripMs, rows })
    }
    await Promise.all(members.map((member) => member.stop()))
    return results
  } finally {
    await proxy.close()
  }
}

/** Formats the Markdown table in bench/sizing.md. */
export function formatLatencies(results: readonly Latencies[]): string {
  const ms = (value: number) => value.toFixed(value < 10 ? 1 : 0)
  const cell = ({ p50Ms, p99Ms }: CellResult) => `${ms(p50Ms)} (${ms(p99Ms)})`
  return markdownTable([
    ['p50 (p99) in ms', ...results.flatMap(({ roundTripMs: at }) => [`${at} ms, leader`, `${at} ms, follower`])],
    ['measured round trip', ...results.flatMap(({ measuredRoundTripMs: each }) => [ms(each), ms(each)])],
    ...operations.map((operation, position) => [
      operation,
      ...results.flatMap(({ rows }) => [cell(rows[position]!.leader), cell(rows[position]!.follower)]),
    ]),
  ]).join('\n')
}

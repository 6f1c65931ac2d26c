/** Measures what the indexes of many tenants cost a plain put beside them, in turn with a store that has no indexes. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { openLocal } from '../../src/index.js'
import { median } from '../report.js'

const tenants = 10_000
const putsPerRound = 30_000
const value = 'x'.repeat(100)

/** Resolves to the processor time of one call among 64 at a time, in microseconds. */
async function cpuOf(calls: number, call: (number: number) => Promise<unknown>): Promise<number> {
  const start = process.cpuUsage()
  let next = 0
  const caller = async () => {
    while (next < calls) await call(next++)
  }
  await Promise.all(Array.from({ length: 64 }, caller))
  const { user, system } = process.cpuUsage(start)
  return (user + system) / calls
}

export async function measureTenants(rounds: number): Promise<string[][]> {
  const directory = await mkdtemp(join(tmpdir(), 'quorate-bench-'))
  try {
    await using plain = await openLocal({ location: join(directory, 'plain') })
    await using indexed = await openLocal({ location: join(directory, 'indexed') })
    const usersOf = ({ kv }: typeof plain, id: number) => kv.view<string>(`tenants/${id}/users/`)
    const firstPuts = [
      await cpuOf(tenants, (id) => usersOf(plain, id).put('ada', 'a')),
      await cpuOf(tenants, (id) =>
        usersOf(indexed, id)
          .withUniqueIndex('email', (email) => email)
          .put('ada', 'a'),
      ),
    ]
    // Both stores get the same number of keys, because that affects a put too.
    await cpuOf(2 * tenants, (id) => plain.kv.put(`other/tenants/${id}/users/`, value))
    const keys = {
      'plain put elsewhere': (id: number) => `visits/${id}`,
      'plain put among the views': (id: number) => `tenants/${id}/visits`,
    }
    const rows = [['first put of a tenant', ...firstPuts.map((micros) => micros.toFixed(0))]]
    for (const [name, keyOf] of Object.entries(keys)) {
      const times: number[][] = [[], []]
      for (let round = 0; round < rounds; round++)
        for (const [at, { kv }] of [plain, indexed].entries())
          times[at]!.push(await cpuOf(putsPerRound, (number) => kv.put(keyOf((7 * number) % tenants), value)))
      rows.push([name, ...times.map((each) => median(each).toFixed(1))])
    }
    return [['CPU µs on a local store', 'no indexes', `${tenants} indexed views`], ...rows]
  } finally {
    await rm(directory, { recursive: true, force: true })
  }
}

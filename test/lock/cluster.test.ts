/** Tests locks on a real cluster, with real disks, sockets and time. */

import { expect } from 'chai'
import type { Node } from '../../src/index.js'
import { createLocks } from '../../src/lock/index.js'
import { withCluster } from '../support/cluster.js'
import { thorough } from '../support/thorough.js'
import { threadModes } from '../support/thread-mode.js'

for (const thread of threadModes)
  describe(`locks on a cluster of three nodes with thread: ${thread}`, () => {
    // Each restart of a member with a thread loads the engine again, and the next test covers that mode.
    const failover =
      "hazard l5: a lock survives the loss of its group's leader, and the next holder gets a greater token"
    it(thorough(failover, thread), () =>
      withCluster(
        3,
        async (cluster) => {
          const clients = [await cluster.openClient(), await cluster.openClient()]
          const [holding, waiting] = clients.map((client) => createLocks(client.kv, { session: { ttlMs: 60_000 } }))
          try {
            const handle = await holding!.acquire('l')
            const next = waiting!.acquire('l')
            while ((await holding!.inspect('l')).waiters.length === 0);
            for (const group of [1, 2]) {
              const leader = await cluster.waitForLeader(group)
              await cluster.stop(leader)
              // The new leader serves this read.
              expect((await holding!.inspect('l')).holder?.token).to.equal(handle.token)
              await cluster.start(leader, { thread })
            }
            handle.assertHeld()
            expect(await handle.release()).to.deep.equal({ released: true })
            const after = await next
            expect(after.token > handle.token).to.equal(true)
            await after.release()
          } finally {
            await Promise.all([holding, waiting].map((locks) => locks!.close()))
            await Promise.all(clients.map((client) => client.close()))
          }
        },
        {},
        { thread },
      ),
    )

    it('excludes the callers of all members from each other, and passes on when a member closes', () =>
      withCluster(
        3,
        async (cluster) => {
          const nodes = [...cluster.nodes.values()]
          expect(nodes.map((node) => node.status().thread)).to.deep.equal([thread, thread, thread])
          const tokens: bigint[] = []
          let holders = 0
          const count = (node: Node) =>
            node.lock('l').run(async ({ token }) => {
              expect(++holders).to.equal(1)
              tokens.push(token)
              await node.kv.put('key', 'value')
              holders--
            })
          await Promise.all(nodes.flatMap((node) => Array.from({ length: 5 }, () => count(node))))
          expect(tokens)
            .to.have.length(15)
            .and.deep.equal([...new Set(tokens)].sort((a, b) => Number(a - b)))
          await nodes[0]!.lock('l').acquire({ ttlMs: 600_000 })
          const next = nodes[1]!.lock('l').acquire()
          await cluster.stop(nodes[0]!.id)
          expect(await (await next).release()).to.deep.equal({ released: true })
        },
        {},
        { thread },
      ))
  })

/** A node has few checkpoints, so one that an aborted backup leaves behind can block checks and catching up. */
import { PassThrough } from 'node:stream'
import { expect } from 'chai'
import { Seams } from '../../sim/nodes/seams.js'
import { BackupMethod } from '../../src/backup/messages.js'
import { RaftSnapshots } from '../../src/engine/raft-snapshots.js'
import { Messenger } from '../../src/transport/rpc/messenger.js'
import { TestCluster } from '../support/cluster.js'
import { failureOf, until } from '../support/conditions.js'

describe('a backup that is aborted while it opens a part', () => {
  it('releases the checkpoint', async () => {
    const cluster = await TestCluster.open(1, { bootstrap: { groups: 1 }, node: { thread: false } })
    const client = await cluster.openClient()
    const seams = new Seams()
    const controller = new AbortController()
    const counts = { held: 0, closed: 0 }
    seams.replace(RaftSnapshots, 'hold', (hold) => {
      return async function (...args) {
        const state = await hold.apply(this, args)
        counts.held++
        const close = () => {
          counts.closed++
          state.close()
        }
        return { ...state, close }
      }
    })
    seams.replace(Messenger, 'request', (request) => {
      return function (address, method, payload, options) {
        if (method !== BackupMethod.open) return request.call(this, address, method, payload, options)
        // The node has opened the part, and its response is on the way.
        return request.call(this, address, method, payload, options).finally(() => {
          controller.abort('stop')
          options?.signal?.throwIfAborted()
        })
      }
    })
    try {
      const backup = client.cluster.backup(new PassThrough().resume(), { signal: controller.signal })
      expect(await failureOf(backup)).to.equal('stop')
      expect(counts.held).to.be.above(0)
      await until(() => counts.closed === counts.held, 'the checkpoint is released')
    } finally {
      seams.remove()
      await client.close()
      await cluster.close()
    }
  })
})

/** Asks the replicas of a running cluster for their digests, as the coordinator of a check does. */
import { expect } from 'chai'
import { type Runtime, systemRuntime } from '../../src/base/runtime.js'
import { collectDigests, type GroupDigestRequest, type GroupDigests } from '../../src/cluster/check/replica-digests.js'
import type { StateDigest } from '../../src/engine/corruption/digest-messages.js'
import type { Node } from '../../src/index.js'
import type { Router } from '../../src/shard/router.js'
import { Messenger } from '../../src/transport/rpc/messenger.js'
import type { Transport } from '../../src/transport/transport.js'

export class DigestCaller {
  readonly messenger: Messenger
  readonly #runtime: Runtime
  readonly #addresses: ReadonlyMap<string, string>
  #checks = 0

  private constructor(node: Node, transport: Transport, runtime: Runtime) {
    const clusterId = Buffer.from(node.status().clusterId, 'hex')
    this.messenger = new Messenger({ transport, runtime, clusterId, nodeId: 'digest-caller' })
    this.#runtime = runtime
    this.#addresses = new Map(node.cluster.nodes().map(({ id, address }) => [id, address]))
  }

  /** Opens a caller for the cluster of `node`. */
  static async open(node: Node, transport: Transport, runtime: Runtime = systemRuntime): Promise<DigestCaller> {
    const caller = new DigestCaller(node, transport, runtime)
    await caller.messenger.open()
    return caller
  }

  /** By default it asks all nodes, at the on-demand rate, as part of a new check. */
  collect(group: number, request: Partial<GroupDigestRequest> = {}): Promise<GroupDigests> {
    const router = { addressOf: (id: string) => this.#addresses.get(id) }
    return collectDigests(
      { nodeId: this.messenger.nodeId, messenger: this.messenger, runtime: this.#runtime, router: router as Router },
      {
        group,
        nodes: [...this.#addresses.keys()],
        checkId: `check ${++this.#checks}`,
        isUrgent: () => true,
        signal: new AbortController().signal,
        ...request,
      },
    )
  }

  close(): Promise<void> {
    return this.messenger.close()
  }
}

/** Asserts that every replica returned the same digest, and returns it. */
export function agreedDigest({ replicas }: GroupDigests): StateDigest {
  const digests = replicas.map((replica) => {
    if (replica.outcome !== 'digest')
      expect.fail(`${replica.node} has the outcome ${replica.outcome}: ${replica.reason}`)
    const { digest, keys, bytes, shards } = replica
    return { digest, keys, bytes, shards }
  })
  for (const digest of digests) expect(digest).to.deep.equal(digests[0])
  return digests[0]!
}

/**
 * A wrapper that delegates every call to a real consensus core. An injected bug overrides the methods that it breaks.
 */
import type { MemberId } from '../../../src/base/node-id.js'
import type {
  Configuration,
  Consensus,
  Entry,
  Input,
  Output,
  PeerProgress,
  RaftStatus,
  Role,
} from '../../../src/raft/types.js'

export class CoreWrapper implements Consensus {
  protected readonly inner: Consensus

  constructor(inner: Consensus) {
    this.inner = inner
  }

  step(input: Input): void {
    this.inner.step(input)
  }

  drain(): Output {
    return this.inner.drain()
  }

  get dirty(): boolean {
    return this.inner.dirty
  }

  get role(): Role {
    return this.inner.role
  }

  get term(): number {
    return this.inner.term
  }

  get isTransferring(): boolean {
    return this.inner.isTransferring
  }

  get wasHandedOver(): boolean {
    return this.inner.wasHandedOver
  }

  get leader(): MemberId | null {
    return this.inner.leader
  }

  get commitIndex(): number {
    return this.inner.commitIndex
  }

  get lastIndex(): number {
    return this.inner.lastIndex
  }

  get firstIndex(): number {
    return this.inner.firstIndex
  }

  get configuration(): Configuration {
    return this.inner.configuration
  }

  configurationAt(index: number): Configuration | undefined {
    return this.inner.configurationAt(index)
  }

  progress(): readonly PeerProgress[] {
    return this.inner.progress()
  }

  get nextTickMs(): number {
    return this.inner.nextTickMs
  }

  status(): RaftStatus {
    return { ...this.inner.status(), commitIndex: this.commitIndex }
  }

  termAt(index: number): number | undefined {
    return this.inner.termAt(index)
  }

  entries(firstIndex: number, lastIndex: number, maxBytes: number): readonly Entry[] {
    return this.inner.entries(firstIndex, lastIndex, maxBytes)
  }
}

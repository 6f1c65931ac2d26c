/**
 * IdentityGuards runs the two checks that a member is who it takes itself for: neither a clone, nor the first node of
 * an accidental second cluster. It stops the member if one of them fails.
 *
 * Invariant: a stopped member serves nothing and has left the network, even if the application keeps it open.
 */
import { inBackground } from '../../base/background.js'
import type { RefusedError } from '../../base/errors.js'
import type { MemberContext } from '../member-context.js'
import { CloneGuard, type CloneGuardOptions } from './clone-guard.js'
import { SecondClusterGuard, type SecondClusterOptions } from './second-cluster.js'

export interface IdentityGuardsOptions
  extends Omit<CloneGuardOptions & SecondClusterOptions, 'stop'>,
    Pick<MemberContext, 'onFailure'> {
  /** Ends the member's background work. */
  readonly onStop: () => void
}

export class IdentityGuards {
  readonly clones: CloneGuard
  readonly #secondCluster: SecondClusterGuard
  readonly #options: IdentityGuardsOptions
  #refusal: RefusedError | undefined
  #hasStarted = false

  constructor(options: IdentityGuardsOptions) {
    this.#options = options
    const {
      nodeId,
      runtime,
      messenger,
      router,
      directory,
      engine,
      host,
      timers,
      isNew,
      ownAddress,
      directoryId,
      hints,
    } = options
    const stop = this.#stop.bind(this)
    this.clones = new CloneGuard({
      nodeId,
      runtime,
      messenger,
      router,
      directory,
      engine,
      timers,
      isNew,
      ownAddress,
      directoryId,
      hints,
      stop,
    })
    this.#secondCluster = new SecondClusterGuard({
      nodeId,
      runtime,
      messenger,
      router,
      directory,
      host,
      isNew,
      ownAddress,
      stop,
    })
  }

  /** Rejects with RefusedError `ID_IN_USE` or `SECOND_CLUSTER`. A later verdict is reported as the node's failure. */
  async start(): Promise<void> {
    await Promise.all([this.clones.start(), this.#secondCluster.start()])
    if (this.#refusal !== undefined) throw this.#refusal
    this.#hasStarted = true
  }

  /** Describes the signs that another process has this node's id, or a peer has the wrong one. */
  problems(): string[] {
    const { idConflict } = this.#options.messenger
    return [...(idConflict === undefined ? [] : [idConflict]), ...this.clones.problems()]
  }

  #stop(error: RefusedError, recorded = Promise.resolve()): void {
    const { engine, messenger, onStop, onFailure } = this.#options
    this.#refusal = error
    this.close()
    onStop()
    engine.halt()
    inBackground(messenger.close())
    if (this.#hasStarted) inBackground(recorded.then(() => onFailure(error)))
  }

  close(): void {
    this.clones.close()
    this.#secondCluster.close()
  }
}

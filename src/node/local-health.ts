/**
 * LocalHealth gathers a local store's status from its components, and owns its failure state.
 *
 * Invariant: a failure is permanent.
 */

import type { Archiver } from '../backup/archive/archiver.js'
import { release } from '../base/protocol.js'
import type { LocalEngine } from '../engine/local/local-engine.js'
import type { JobRunner } from '../mapreduce/runner.js'
import { localFindings } from '../status/findings.js'
import type { LocalStatus, Measurements } from '../status/store-status.js'
import type { StoreHealth } from './facade.js'

export interface LocalHealthOptions {
  readonly engine: LocalEngine
  readonly runner: JobRunner
  readonly archiver: Archiver | undefined
}

export class LocalHealth implements StoreHealth<LocalStatus> {
  failure: unknown = null
  readonly #options: LocalHealthOptions
  #isClosed = false

  constructor(options: LocalHealthOptions) {
    this.#options = options
  }

  status(): LocalStatus {
    const { engine, runner, archiver } = this.#options
    const diskSpace = engine.space?.monitor.status
    const facts = {
      id: engine.identity.id,
      role: 'local',
      release,
      failure: this.failure,
      ...(this.failure !== null && { failureScope: 'node' as const }),
      ...(this.#isClosed && { isClosed: true as const }),
      jobs: runner.running(),
      ...(diskSpace && { diskSpace }),
      ...(archiver && { archive: archiver.status() }),
    } as const
    return { ...facts, ...localFindings(facts) }
  }

  measuredStatus(): LocalStatus & Measurements {
    const { freeBytes, totalBytes } = this.#options.engine.space?.volume ?? {}
    return { ...this.status(), disk: { freeBytes, totalBytes } }
  }

  close(): void {
    this.#isClosed = true
  }
}

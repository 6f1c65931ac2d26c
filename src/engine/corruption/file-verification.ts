/**
 * FileVerification verifies all files of a node by their checksums, once per check, and starts their repair.
 *
 * It precedes the digests for two reasons. A corrupt filter or index block can hide a record from `get` while a scan
 * still sees it, and the stock LevelDB may abort the process when it reads a corrupt block.
 *
 * Invariant: damage is reported with the digest of each group that it affects, even if that replica has been rebuilt by
 * the time its digest is requested.
 */

import type { CorruptionError } from '../../base/errors.js'
import type { ReportNotice } from '../../base/notice-fields.js'
import type { DataDirectory } from '../directory/data-directory.js'
import type { Host } from '../host.js'
import type { Pace } from '../storage/leveldb/database.js'
import type { Repairs } from './repairs.js'
import { affects, errorOfFile } from './state-verifier.js'

/** The number of recent checks whose findings are remembered. */
const maxChecks = 8

export interface FileVerificationOptions {
  readonly engine: { readonly host: Host; readonly repairs: Repairs }
  readonly directory: DataDirectory
  /** Receives a sentence about damage that has not made any replica corrupt, for the node's log. */
  readonly onNotice: ReportNotice
}

export class FileVerification {
  readonly #options: FileVerificationOptions
  /** By check and then by group: why a replica is corrupt, until that has been reported. */
  readonly #findings = new Map<string, Map<number, string>>()

  constructor(options: FileVerificationOptions) {
    this.#options = options
  }

  /** Returns what the check's verification has found about a group. Each finding is returned once. */
  takeFinding(checkId: string, group: number): string | undefined {
    const findings = this.#findings.get(checkId)
    const reason = findings?.get(group)
    findings?.delete(group)
    return reason
  }

  /**
   * Verifies the files unless that was done for this check, and resolves to its warnings. `pace` must reject once the
   * replica of `group` has stopped, because the state database may then be replaced.
   */
  async run(checkId: string, group: number, pace: Pace): Promise<string[]> {
    if (this.#findings.has(checkId)) return []
    const findings = new Map<number, string>()
    const warnings: string[] = []
    const warn = (text: string) => {
      warnings.push(text)
      this.#options.onNotice('warn', text, { code: 'REPLICA_CHECK' })
    }
    await this.#verifyLog(pace, findings, warn)
    await this.#verifyDatabases(group, pace, findings, warn)
    this.#findings.set(checkId, findings)
    if (this.#findings.size > maxChecks) this.#findings.delete(this.#findings.keys().next().value!)
    return warnings
  }

  #verifyLog(pace: Pace, findings: Map<number, string>, warn: (text: string) => void): Promise<void> {
    const { engine, directory } = this.#options
    const onLostEntries = (group: number, lastIndex: number, error: CorruptionError) => {
      const replica = engine.host.replica(group)
      if (replica === undefined || replica.stopped) return
      if (lastIndex > replica.appliedIndex) {
        findings.set(group, error.message)
        return engine.host.fail(replica, error)
      }
      // The state has the effects of those entries, and a follower that needs them can get a Raft snapshot.
      replica.discardLogUpTo(lastIndex)
      engine.host.considerCompaction(replica)
    }
    const onDamagedFile = (name: string) => warn(`the file ${name} of the Raft log was corrupt, and has been replaced`)
    return directory.raftLog.verify(pace, { onLostEntries, onDamagedFile })
  }

  async #verifyDatabases(
    group: number,
    pace: Pace,
    findings: Map<number, string>,
    warn: (text: string) => void,
  ): Promise<void> {
    const { engine, directory } = this.#options
    for (const { file, reason, remains } of (await directory.log.verifyFiles?.(pace)) ?? []) {
      if (isWriteAheadLog(file) && !remains)
        warn(`the file ${file} of the log database was corrupt, and has been replaced`)
      else warn(`the file ${file} of the log database is corrupt (${reason}), so the node may not open again`)
    }
    const files = (await directory.state.verifyFiles?.(pace)) ?? []
    await pace(0)
    for (const corrupt of files) {
      if (isWriteAheadLog(corrupt.file)) {
        const outcome = corrupt.remains
          ? 'is corrupt, and could not be replaced; free disk space, and check again before you restart the node'
          : 'was corrupt, and has been replaced'
        warn(`the file ${corrupt.file} of the state database ${outcome}`)
        continue
      }
      const affected = engine.host.replicas.filter((replica) => affects(corrupt, replica)).map((each) => each.group)
      if (affected.length === 0)
        warn(`the file ${corrupt.file} of the state database is corrupt (${corrupt.reason}), and needs to be replaced`)
      // The whole database has to be replaced even if the damaged part holds no live record.
      for (const each of affected.length > 0 ? affected : [group]) findings.set(each, errorOfFile(corrupt).message)
    }
    engine.repairs.declareCorruptFiles(files)
  }
}

/** The verification itself replaces a corrupt write-ahead log of LevelDB with the contents of the write buffer. */
function isWriteAheadLog(file: string): boolean {
  return file.endsWith('.log')
}

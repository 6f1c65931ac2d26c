/** The error for damage to the files of an open LevelDB. */
import { CorruptionError } from '../../../base/errors.js'

/**
 * LevelDB cannot read one of its files. Unlike a record with a wrong checksum, this can affect every group: after a
 * compaction has failed on the file, LevelDB refuses all writes.
 */
export class CorruptFileError extends CorruptionError {
  override name = 'CorruptionError'
}

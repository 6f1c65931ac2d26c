/** Divides a Parquet file between its row groups, and reports a file whose footer cannot be used. */
import { InvalidArgumentError } from '../../base/errors.js'
import { piecesOf } from '../formats/parquet-layout.js'
import type { FilePiece } from '../formats/preamble.js'
import { unreadable } from './file-access.js'
import type { OpenFile } from './open-file.js'

export function divideParquet(file: OpenFile, splitBytes: number): Promise<FilePiece[]> {
  return piecesOf(file, splitBytes).catch((cause) => {
    if (cause instanceof InvalidArgumentError && cause.code === 'INVALID_RECORD') unreadable(file.path, cause)
    throw cause
  })
}

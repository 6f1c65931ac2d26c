/**
 * Downloads the output of an attempt from its node into a file: a part of the job's output, or a segment of a map.
 *
 * Invariant: either the file is complete and has the expected checksum, or an error is thrown.
 */
import { open } from 'node:fs/promises'
import { crc32 } from 'node:zlib'
import { QuorateError } from '../../base/errors.js'
import { limits } from '../api/limits.js'
import { Method } from '../protocol/methods.js'
import { readRequest } from '../protocol/task-messages.js'
import { type FetchContext, requestBytes } from './fetch.js'
import type { AttemptName } from './task-outputs.js'

export interface Source {
  readonly address: string
  readonly jobId: string
  readonly name: AttemptName
  readonly segment: number
  readonly length: number
  /** Undefined if the reader of the file verifies it instead. */
  readonly checksum?: number
}

const maxPiecesInFlight = 3

export async function collect(context: FetchContext, source: Source, path: string): Promise<void> {
  const { address, jobId, name, segment, length, checksum } = source
  const file = await open(path, 'wx')
  try {
    let sum = 0
    const request = (offset: number): Promise<Uint8Array> => {
      const pieceLength = Math.min(limits.maxPieceBytes, length - offset)
      const item = { ...name, segment, part: undefined, offset, length: pieceLength }
      const reply = requestBytes(
        context,
        address,
        Method.read,
        readRequest.encode({ jobId, items: [item] }),
        pieceLength,
      )
      // A rejection is handled when this piece is awaited, or ignored if an earlier piece has failed.
      reply.catch(() => {})
      return reply
    }
    const pieces: Promise<Uint8Array>[] = []
    let requested = 0
    for (let written = 0; written < length;) {
      while (pieces.length < maxPiecesInFlight && requested < length) {
        pieces.push(request(requested))
        requested += limits.maxPieceBytes
      }
      const bytes = (await pieces.shift()) as Uint8Array
      if (checksum !== undefined) sum = crc32(bytes, sum)
      await file.appendFile(bytes)
      written += bytes.length
    }
    if (checksum !== undefined && sum !== checksum)
      throw new QuorateError(
        'OUTPUT_LOST',
        `The output of ${name.kind}-${name.taskId} is corrupt: its checksum is ${sum}, but ${checksum} was reported`,
        true,
      )
  } finally {
    await file.close()
  }
}

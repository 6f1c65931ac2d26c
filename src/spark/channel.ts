/**
 * Channel carries requests from Node.js to a JVM of Spark (java/Channel.java): from the command to the driver, and from
 * a task's process to its executor.
 *
 *     message := length (6 bytes, little-endian), field…
 *     field   := length (4 bytes, big-endian), bytes
 *
 * The first field of a request is the operation. That of a response is `ok`, `missing` or `error`. The driver also
 * sends a message `task` when a task has ended.
 *
 * Invariant: responses arrive in the order of their requests.
 */
import type { Readable, Writable } from 'node:stream'
import { receiveFrames, sendFrame } from '../mapreduce/task/channel.js'

export type Field = string | number | Uint8Array

/** An exception in the JVM. Its message is the exception's class and message, and may have several lines. */
export class JavaError extends Error {
  /** `ENOENT` for a file that does not exist. */
  code: string | undefined
}

export class Channel {
  readonly #output: Writable
  readonly #pending: { resolve(fields: Buffer[]): void; reject(error: unknown): void }[] = []
  #closed: { readonly reason: unknown } | undefined

  constructor(input: Readable, output: Writable, onTask?: (fields: Buffer[]) => void) {
    this.#output = output
    // The owner notices the end of the JVM, and closes the channel with a better reason.
    for (const stream of [input, output]) stream.on('error', () => {})
    receiveFrames(input, (frame) => {
      const [kind, ...fields] = fieldsOf(frame)
      if (`${kind}` === 'task') return onTask?.(fields)
      const request = this.#pending.shift()
      if (`${kind}` === 'ok') return request?.resolve(fields)
      request?.reject(Object.assign(new JavaError(`${fields[0]}`), `${kind}` === 'missing' && { code: 'ENOENT' }))
    })
  }

  /** @throws JavaError, or the reason with which the channel was closed */
  async request(operation: string, fields: readonly Field[] = []): Promise<Buffer[]> {
    if (this.#closed !== undefined) throw this.#closed.reason
    const parts = [operation, ...fields].flatMap((field) => {
      const bytes = typeof field === 'object' ? field : Buffer.from(`${field}`)
      const length = Buffer.allocUnsafe(4)
      length.writeUInt32BE(bytes.length)
      return [length, bytes]
    })
    sendFrame(this.#output, [Buffer.concat(parts)])
    return new Promise((resolve, reject) => this.#pending.push({ resolve, reject }))
  }

  /** Ends the output, and rejects all requests from now on. Idempotent. */
  close(reason: unknown): void {
    this.#closed ??= { reason }
    this.#output.end()
    for (const { reject } of this.#pending.splice(0)) reject(reason)
  }
}

function fieldsOf(frame: Buffer): Buffer[] {
  const fields: Buffer[] = []
  for (let at = 0; at < frame.length; at += 4 + fields.at(-1)!.length)
    fields.push(frame.subarray(at + 4, at + 4 + frame.readUInt32BE(at)))
  return fields
}

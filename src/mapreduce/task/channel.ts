/**
 * Carries messages between a node and one of its task processes. It is not the IPC channel of Node.js, so a job that
 * calls `process.send`, or a tool that does, cannot be mistaken for the task's response.
 *
 *     message := length (6 bytes, little-endian), value (v8.serialize)
 */
import type { Readable, Writable } from 'node:stream'
import { deserialize, serialize } from 'node:v8'

/** The file descriptors of a task process, after the three standard streams. */
export const descriptors = { channel: 3, positions: 4 } as const

const headerBytes = 6

export function sendMessage(channel: Writable, message: unknown): void {
  sendFrame(channel, [serialize(message)])
}

/** Sends the parts as one frame, after their total length. */
export function sendFrame(channel: Writable, parts: readonly Uint8Array[]): void {
  const header = Buffer.alloc(headerBytes)
  const length = parts.reduce((sum, part) => sum + part.length, 0)
  header.writeUIntLE(length, 0, headerBytes)
  channel.cork()
  for (const part of [header, ...parts]) channel.write(part)
  channel.uncork()
}

/** Calls `onMessage` for each message. Bytes that are not a message destroy the channel with an error. */
export function receiveMessages<Message>(channel: Readable, onMessage: (message: Message) => void): void {
  receiveFrames(channel, (frame) => onMessage(deserialize(frame)))
}

/** Calls `onFrame` with the content of each frame. If it throws, the channel is destroyed with that error. */
export function receiveFrames(channel: Readable, onFrame: (frame: Buffer) => void): void {
  const header = Buffer.alloc(headerBytes)
  let target = header
  let filled = 0
  channel.on('data', (chunk: Buffer) => {
    try {
      for (let at = 0; at < chunk.length;) {
        const copied = chunk.copy(target, filled, at)
        at += copied
        filled += copied
        if (filled < target.length) return
        const complete = target
        filled = 0
        // The byte strings of a message are views of this buffer, so it does not come from the shared pool.
        target = complete === header ? Buffer.allocUnsafeSlow(header.readUIntLE(0, headerBytes)) : header
        if (complete !== header) onFrame(complete)
      }
    } catch (error) {
      channel.destroy(error as Error)
    }
  })
}

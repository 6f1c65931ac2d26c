/** The entry point of the log's thread. It makes the calls of `LogThread` synchronously, and sleeps in between. */
import { closeSync, fdatasyncSync, fsyncSync, openSync, writeSync } from 'node:fs'
import { workerData } from 'node:worker_threads'
import { blockBytes } from './log-files.js'
import { Call, Field, State, viewsOf } from './log-thread-memory.js'

const { state, numbers, data } = viewsOf(workerData)
const zeros = new Uint8Array(blockBytes)

function writeAll(descriptor: number, bytes: Uint8Array, length: number, position: number): void {
  for (let done = 0; done < length;) done += writeSync(descriptor, bytes, done, length - done, position + done)
}

function syncDirectory(path: string): void {
  // NTFS journals directory entries by itself.
  if (process.platform === 'win32') return
  const descriptor = openSync(path, 'r')
  try {
    fsyncSync(descriptor)
  } finally {
    closeSync(descriptor)
  }
}

function execute(): void {
  const descriptor = numbers[Field.descriptor]!
  const position = numbers[Field.position]!
  const length = numbers[Field.length]!
  switch (numbers[Field.call] as Call) {
    case Call.none:
      return
    case Call.open:
      numbers[Field.descriptor] = openSync(data.toString('utf8', 0, length), numbers[Field.flags]!)
      return
    case Call.close:
      return closeSync(descriptor)
    case Call.write:
      return writeAll(descriptor, data, length, position)
    case Call.fill:
      for (let done = 0; done < length; done += blockBytes) writeAll(descriptor, zeros, blockBytes, position + done)
      return
    case Call.sync:
      return fdatasyncSync(descriptor)
    case Call.syncDirectory:
      return syncDirectory(data.toString('utf8', 0, length))
  }
}

for (;;) {
  for (let seen = Atomics.load(state, 0); seen !== State.requested; seen = Atomics.load(state, 0))
    Atomics.wait(state, 0, seen)
  let outcome: number = State.done
  try {
    execute()
  } catch (error) {
    numbers[Field.length] = data.write(JSON.stringify({ ...(error as object), message: (error as Error).message }))
    outcome = State.failed
  }
  Atomics.store(state, 0, outcome)
  Atomics.notify(state, 0)
}

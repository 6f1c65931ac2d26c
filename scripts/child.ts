/**
 * The child process's side of workspace.ts. It handles the parent's commands, and exits when the IPC channel closes for
 * any reason.
 */

export interface Request {
  readonly id: number
  readonly command: string
  readonly argument: unknown
}

/** A reply to a request. An `id` of 0 marks a notification, which has no request. */
export interface Reply {
  readonly id: number
  readonly result?: unknown
  readonly error?: string
}

// Arguments and results differ by command. Each side declares their types, and nothing checks that they agree.
// biome-ignore lint/suspicious/noExplicitAny: a handler states what it takes, and the channel cannot check it
export type Handlers = Readonly<Record<string, (argument: any) => unknown>>

/** Returns the argument that the parent passed to `fork`. */
export function childArgument<Argument>(): Argument {
  return JSON.parse(process.argv[2] ?? 'null') as Argument
}

/** Sends the parent a notification. */
export function notify(message: unknown): void {
  reply({ id: 0, result: message })
}

/** Handles commands until the parent disconnects, then calls `close` and exits. */
export function serve(handlers: Handlers, close: () => Promise<void>): void {
  const all: Handlers = { ready: () => undefined, ...handlers }
  process.on('message', (message) => {
    const { id, command, argument } = message as Request
    const handle = async () => all[command]!(argument)
    handle().then(
      (result) => reply({ id, result }),
      (error: unknown) => reply({ id, error: error instanceof Error ? (error.stack ?? error.message) : String(error) }),
    )
  })
  const end = () => {
    close().then(
      () => process.exit(0),
      (error: unknown) => {
        console.error(error)
        process.exit(1)
      },
    )
  }
  // The parent may have exited while this process was still starting.
  if (process.connected) process.once('disconnect', end)
  else end()
}

function reply(message: Reply): void {
  // The parent may have closed the channel a moment ago. Without a callback, that error would be uncaught.
  if (process.connected) process.send?.(message, () => {})
}

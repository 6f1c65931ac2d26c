/**
 * Reaper is a shell that briefly outlives the harness and cleans up its processes, mounts and directories. That
 * includes paused processes, which would not notice a closed IPC channel. The shell reads registrations from a pipe.
 * When the pipe closes, on `end` or when this process dies, it removes whatever is still registered.
 *
 * Invariant: the shell touches only processes, mounts and directories that this process registered.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'

/** The kinds of resource, in the order in which they are removed. */
export type ResourceKind = 'process' | 'mount' | 'folder'

const script = `
while read -r verb what; do
  case $verb in
    +*) set -- "$@" "\${verb#+} $what" ;;
    -*) left=$#
        while [ $left -gt 0 ]; do
          [ "$1" = "\${verb#-} $what" ] || set -- "$@" "$1"
          shift; left=$((left - 1))
        done ;;
  esac
done
for item in "$@"; do case $item in process\\ *) kill -KILL "\${item#process }" ;; esac; done
for item in "$@"; do case $item in mount\\ *) umount -l "\${item#mount }" ;; esac; done
for item in "$@"; do case $item in folder\\ *) rm -rf "\${item#folder }" ;; esac; done
exit 0`

export class Reaper {
  readonly #shell: ChildProcess

  constructor() {
    // The shell has its own process group, so that Ctrl-C does not kill it before it has cleaned up.
    this.#shell = spawn('/bin/sh', ['-c', script], { detached: true, stdio: ['pipe', 'ignore', 'ignore'] })
    this.#shell.stdin!.on('error', () => {})
  }

  add(kind: ResourceKind, what: string | number): void {
    this.#shell.stdin!.write(`+${kind} ${what}\n`)
  }

  remove(kind: ResourceKind, what: string | number): void {
    this.#shell.stdin!.write(`-${kind} ${what}\n`)
  }

  /** Removes everything that is still registered, and waits for the shell to exit. */
  async end(): Promise<void> {
    if (this.#shell.exitCode !== null) return
    const ended = once(this.#shell, 'exit')
    this.#shell.stdin!.end()
    await ended
  }
}

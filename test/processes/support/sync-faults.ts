/**
 * SyncFaults makes fsync, fdatasync and O_DSYNC writes of a real process fail or hang, through an LD_PRELOAD library.
 * The library is compiled on demand, so it requires a C compiler and glibc or musl.
 *
 * On each call, the library reads the mode from the first byte of a control file: `p` passes the call through, `f`
 * fails it with EIO, and `h` blocks it until the mode changes.
 */
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'

const source = `
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static char mode(void) {
  const char *path = getenv("QUORATE_SYNC_FAULT");
  char found = 'p';
  int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
  if (file >= 0) {
    if (read(file, &found, 1) != 1) found = 'p';
    close(file);
  }
  return found;
}

static int works(void) {
  while (mode() == 'h') usleep(1000);
  if (mode() != 'f') return 1;
  errno = EIO;
  return 0;
}

static int sync_or_not(int file, const char *name) {
  int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
  return works() ? real(file) : -1;
}

int fsync(int file) { return sync_or_not(file, "fsync"); }
int fdatasync(int file) { return sync_or_not(file, "fdatasync"); }

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t position) {
  ssize_t (*real)(int, const void *, size_t, off64_t) = (ssize_t (*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64");
  return !(fcntl(file, F_GETFL) & O_DSYNC) || works() ? real(file, bytes, count, position) : -1;
}
`

export type SyncMode = 'pass' | 'fail' | 'hang'

export class SyncFaults {
  /** The environment variables to set for the node process. */
  readonly environment: Readonly<Record<string, string>>
  readonly #control: string

  private constructor(library: string, control: string) {
    this.#control = control
    this.environment = { LD_PRELOAD: library, QUORATE_SYNC_FAULT: control }
  }

  /** Compiles the library into a directory and returns its path, or null if there is no compiler. */
  static async compile(directory: string): Promise<string | null> {
    const file = join(directory, 'sync-faults.c')
    const library = join(directory, 'sync-faults.so')
    await writeFile(file, source)
    try {
      await promisify(execFile)('cc', ['-shared', '-fPIC', '-O1', '-o', library, file, '-ldl'])
      return library
    } catch {
      return null
    }
  }

  /** Creates the fault control for one process, initially in the `pass` mode. */
  static of(library: string, control: string): SyncFaults {
    const faults = new SyncFaults(library, control)
    faults.set('pass')
    return faults
  }

  /** Sets the mode for subsequent calls. Blocked calls continue as soon as the mode changes. */
  set(mode: SyncMode): void {
    writeFileSync(this.#control, mode)
  }
}

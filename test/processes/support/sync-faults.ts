/**
 * SyncFaults makes fsync, fdatasync and O_DSYNC writes of a real process slow, fail or hang, through an LD_PRELOAD
 * library. The library is compiled on demand, so it requires a C compiler and glibc or musl.
 *
 * On each call, the library reads a control file with the mode, a delay, and a text that the file's path must contain.
 */
import { execFile } from 'node:child_process'
import { existsSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'

const source = `
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Returns the first letter of the mode for a path or, without one, for a descriptor. */
static char mode(int file, const char *path, int *delay_ms) {
  char text[512] = "", name[16], part[512], link[32], target[4096] = "";
  int control = open(getenv("QUORATE_SYNC_FAULT"), O_RDONLY | O_CLOEXEC);
  if (control < 0) return 'p';
  ssize_t length = read(control, text, sizeof text - 1);
  close(control);
  if (length <= 0 || sscanf(text, "%15s %d %511s", name, delay_ms, part) != 3 || name[0] == 'p') return 'p';
  snprintf(link, sizeof link, "/proc/self/fd/%d", file);
  if (!path && readlink(link, target, sizeof target - 1) < 0) return 'p';
  return strstr(path ? path : target, part) ? name[0] : 'p';
}

static void block_in(const char *modes, int file, const char *path) {
  int delay_ms;
  if (!strchr(modes, mode(file, path, &delay_ms))) return;
  close(open(getenv("QUORATE_SYNC_BLOCKED"), O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
  while (strchr(modes, mode(file, path, &delay_ms))) usleep(30000);
}

static int works(int file) {
  int delay_ms;
  block_in("hd", file, NULL);
  char found = mode(file, NULL, &delay_ms);
  if (found == 's') usleep(delay_ms * 1000);
  if (found != 'f') return 1;
  errno = EIO;
  return 0;
}

static int sync_or_not(int file, const char *name) {
  int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
  return works(file) ? real(file) : -1;
}

int fsync(int file) { return sync_or_not(file, "fsync"); }
int fdatasync(int file) { return sync_or_not(file, "fdatasync"); }

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t position) {
  ssize_t (*real)(int, const void *, size_t, off64_t) = (ssize_t (*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64");
  return !(fcntl(file, F_GETFL) & O_DSYNC) || works(file) ? real(file, bytes, count, position) : -1;
}

ssize_t pread64(int file, void *bytes, size_t count, off64_t position) {
  block_in("d", file, NULL);
  return ((ssize_t (*)(int, void *, size_t, off64_t))dlsym(RTLD_NEXT, "pread64"))(file, bytes, count, position);
}

/* LevelDB asks the page cache first. On a dead disk every block misses it, so that the read reaches pread. */
typedef long (*system_call)(long, long, long, long, long, long, long);
long intercepted(long, long, long, long, long, long, long) __asm__("syscall");
long intercepted(long call, long file, long a, long b, long c, long d, long e) {
  static system_call real;
  int delay_ms;
  if (!real) real = (system_call)dlsym(RTLD_NEXT, "syscall");
  if (call != SYS_preadv2 || mode(file, NULL, &delay_ms) != 'd') return real(call, file, a, b, c, d, e);
  errno = EAGAIN;
  return -1;
}

#ifdef __GLIBC__
ssize_t pread(int file, void *bytes, size_t count, off_t position) { return pread64(file, bytes, count, position); }

int statfs64(const char *path, struct statfs64 *result) {
  block_in("hd", -1, path);
  return ((int (*)(const char *, struct statfs64 *))dlsym(RTLD_NEXT, "statfs64"))(path, result);
}
#endif

int rmdir(const char *path) {
  block_in("d", -1, path);
  return ((int (*)(const char *))dlsym(RTLD_NEXT, "rmdir"))(path);
}
`

/**
 * `slow` delays syncs, and `fail` fails them with EIO. `hang` blocks syncs and `statfs` until the mode changes, and
 * `dead` also blocks positioned reads and the removal of directories.
 */
export type SyncMode = 'pass' | 'slow' | 'fail' | 'hang' | 'dead'

export class SyncFaults {
  /** The environment variables to set for the node process. */
  readonly environment: Readonly<Record<string, string>>
  readonly #control: string

  private constructor(library: string, control: string) {
    this.#control = control
    this.environment = { LD_PRELOAD: library, QUORATE_SYNC_FAULT: control, QUORATE_SYNC_BLOCKED: `${control}.blocked` }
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
  set(mode: SyncMode, { pathPart = '/', delayMs = 0 } = {}): void {
    rmSync(`${this.#control}.blocked`, { force: true })
    writeFileSync(`${this.#control}.next`, `${mode} ${delayMs} ${pathPart}`)
    renameSync(`${this.#control}.next`, this.#control)
  }

  /** Whether a call has blocked since the mode was set. */
  get hasBlocked(): boolean {
    return existsSync(`${this.#control}.blocked`)
  }
}

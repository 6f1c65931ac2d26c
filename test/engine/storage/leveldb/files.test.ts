/** Tests how quorate's build of LevelDB treats files, in real processes on Linux: descriptors, syncs and cold reads. */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { maxOpenTables } from '../../../../src/engine/storage/leveldb/open-level.js'
import { withTempDirectory } from '../../../support/directories.js'
import { requireOwnBuild } from '../../../support/leveldb-build.js'
import { notRun } from '../../../support/not-run.js'

/** Logs some calls on files, and makes the page cache seem to hold only the first 8 KiB of each file. */
const tracer = `
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
#define REAL(name) ((long (*)(long, long, long, long, long, long, long))dlsym(RTLD_NEXT, name))
static void note(const char *call, const char *path) { dprintf(2, "%s %s\\n", call, strrchr(path, '/') + 1); }
int fsync(int file) {
  char link[32], path[4096] = "";
  sprintf(link, "/proc/self/fd/%d", file);
  if (readlink(link, path, sizeof path - 1) > 0) note("sync", path);
  return 0;
}
int fdatasync(int file) { return fsync(file); }
int rename(const char *from, const char *to) { note("rename", to); return REAL("rename")((long)from, (long)to, 0, 0, 0, 0, 0); }
int unlink(const char *path) { note("delete", path); return REAL("unlink")((long)path, 0, 0, 0, 0, 0, 0); }
int posix_fadvise(int file, long offset, long bytes, int advice) { dprintf(2, "fetch %ld %ld\\n", offset, bytes); return 0; }
int posix_fadvise64(int file, long offset, long bytes, int advice) { return posix_fadvise(file, offset, bytes, advice); }
long traced(long, long, long, long, long, long, long) __asm__("syscall");
long traced(long call, long a, long b, long c, long offset, long e, long flags) {
  if (call == SYS_preadv2 && flags == 8 && offset >= 8192) { note("miss", "/"); errno = EAGAIN; return -1; }
  return REAL("syscall")(call, a, b, c, offset, e, call == SYS_preadv2 ? 0 : flags);
}`

const moduleUrl = new URL('../../../../src/engine/storage/leveldb/open-level.js', import.meta.url)

/** Runs a program that has an open `database`, and returns its output and the traced calls. */
function run(directory: string, program: string, openFiles = 1024) {
  writeFileSync(join(directory, 'tracer.c'), tracer)
  execFileSync('cc', ['-shared', '-fPIC', '-o', 'tracer.so', 'tracer.c', '-ldl'], { cwd: directory })
  const source = `
    import fs from 'node:fs'
    import { openLevel } from '${moduleUrl}'
    const database = await openLevel(process.cwd() + '/db', { cacheBytes: 1, writeBufferBytes: 1 << 20 })
    const keyOf = (number) => Buffer.from(String(10000 + number))
    const put = (number, bytes = 1) => {
      const batch = database.batch()
      batch.put(keyOf(number), crypto.getRandomValues(Buffer.alloc(bytes)))
      return batch.write({ sync: true })
    }
    const flush = () => database.compact({ gte: Buffer.alloc(0), lt: Buffer.alloc(0) })
    ${program}
    await database.close()`
  // The compile cache of Node.js renames files when the process ends.
  const script = `ulimit -n ${openFiles}; unset NODE_COMPILE_CACHE; LD_PRELOAD=./tracer.so "$0" --input-type=module --eval "$1" 2>calls`
  const output = execFileSync('sh', ['-c', script, process.execPath, source], { cwd: directory, encoding: 'utf8' })
  return { output: output.trim(), calls: readFileSync(join(directory, 'calls'), 'utf8') }
}

describe("the files of quorate's build of LevelDB", () => {
  before(function () {
    requireOwnBuild(this)
    if (process.platform !== 'linux') notRun(this, 'it needs /proc and LD_PRELOAD')
  })

  it('are not inherited by a child process', () =>
    withTempDirectory(async (directory) => {
      const program = `
        await put(1).then(flush)
        const { execSync } = await import('node:child_process')
        console.log(execSync('ls -l /proc/$PPID/fd; echo CHILD; ls -l /proc/self/fd').toString())`
      const [parent, child] = run(directory, program).output.split('CHILD')
      for (const name of ['.ldb', '.log', 'MANIFEST', 'LOCK', 'LOG']) expect(parent).to.include(name)
      expect(child).not.to.include('/db/')
    }))

  it('have durable names before anything depends on them', () =>
    withTempDirectory(async (directory) => {
      const { calls } = run(directory, `await flush(); console.error('puts'); await put(1); await put(2)`)
      expect(calls).to.match(/sync MANIFEST-000001\nsync 000001.dbtmp\nrename CURRENT\n/)
      expect(calls).to.match(/rename CURRENT\nsync db\n.*\ndelete MANIFEST-000001\n/)
      expect(calls).to.match(/puts\nsync db\nsync \d+\.log\nsync \d+\.log\n$/)
    }))

  it('are not awaited by a small page, which ends at the first block that is only on the disk', () =>
    withTempDirectory(async (directory) => {
      const program = `
        for (let number = 0; number < 20; number++) await put(number, 5000)
        await flush()
        await put(30)
        console.error('page')
        const { bytes, isLast } = database.readSmallPage('', 'z', false, 100)
        console.log(JSON.stringify([bytes.length / 5013, isLast]))`
      const { output, calls } = run(directory, program)
      expect(output).to.equal('[2,false]')
      expect(calls.split('page')[1]!.match(/miss/g)).to.have.length(1)
    }))

  it('are read around a block that is only on the disk, while they fit in memory', () =>
    withTempDirectory(async (directory) => {
      const program = `
        for (let number = 0; number < 40; number++) await put(number, 5000)
        await flush()
        const { binding } = await (await import('${new URL('binding.js', moduleUrl)}')).loadBinding()
        console.error('gets')
        const values = [database.getSync(keyOf(0)), database.getSync(keyOf(30))]
        binding.set_cacheable_bytes(100000)
        values.push(database.getSync(keyOf(10)))
        console.log(values.map(({ length }) => length).join())`
      const { output, calls } = run(directory, program)
      expect(output).to.equal('5000,5000,5000')
      expect(calls.split('gets')[1]!.match(/fetch.*/g)).to.deep.equal(['fetch 131072 131072'])
    }))

  it('need one read for a get among more than 1,000 tables, within a low limit of open files', () =>
    withTempDirectory(async (directory) => {
      const program = `
        const numbers = [...Array(1200).keys()]
        for (const number of numbers) await put(number).then(flush)
        const reads = () => /syscr: (\\d+)/.exec(fs.readFileSync('/proc/thread-self/io', 'latin1'))[1]
        const before = reads()
        const found = numbers.filter((number) => database.getSync(keyOf(number))).length
        console.log(JSON.stringify([found, reads() - before, fs.readdirSync('/proc/self/fd').length]))`
      const [found, reads, descriptors] = JSON.parse(run(directory, program, 200).output)
      expect(readdirSync(join(directory, 'db')).length).to.be.above(1200)
      expect(found).to.equal(1200)
      expect(reads).to.be.below(1250)
      expect(descriptors).to.be.below(100)
    }))

  it('stay open in proportion to the memory', () => {
    expect([0.5, 4, 1000].map((gibibytes) => maxOpenTables(gibibytes * 2 ** 30))).to.deep.equal([1000, 4096, 50_000])
  })
})

/** Tests `backup`, `restore` and `verify` with pipes, and what they leave behind when they fail or are interrupted. */
import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { createWriteStream, existsSync } from 'node:fs'
import { mkdir, open, readdir, readFile, writeFile } from 'node:fs/promises'
import { type AddressInfo, createServer } from 'node:net'
import { join } from 'node:path'
import { expect } from 'chai'
import { openLocal, verifyBackup } from '../../src/index.js'
import { endOf, killChild } from '../support/child.js'
import { withCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { shell, start } from './support.js'

/** Provides a directory with the local store `data` and its backup `monday`, which is larger than a pipe's buffer. */
const withStore = (test: (directory: string) => Promise<void>) =>
  withTempDirectory(async (directory) => {
    const store = await openLocal({ location: join(directory, 'data') })
    for (const key of 'abcd') await store.kv.put(key, randomBytes(500_000))
    await store.backup(createWriteStream(join(directory, 'monday')))
    await store.close()
    await test(directory)
  })

describe('quorate restore', () => {
  it('reads standard input, /dev/stdin and named pipes, compressed or not', () =>
    withStore((directory) =>
      withCluster(1, async ({ addresses }) => {
        const { code, out, error } = await shell(
          directory,
          `set -e; mkfifo fifo
          quorate backup /dev/fd/1 --local data | gzip | tee monday.gz | quorate restore - --seeds ${addresses[0]}
          cat monday | quorate restore /dev/stdin --local one
          quorate restore fifo --local two & cat monday.gz >fifo; wait $!
          quorate verify - <monday.gz
          quorate scan --keys --seeds ${addresses[0]}`,
        )
        expect({ code, error }).to.deep.equal({ code: 0, error: '' })
        expect(out.match(/: 4 entries/g)).to.have.length(4)
        expect(out).to.match(/\na\nb\nc\nd\n$/)
      }),
    ))

  it('removes the local store that it created for a backup that is refused, and nothing else', () =>
    withStore(async (directory) => {
      await mkdir(join(directory, 'used'))
      await writeFile(join(directory, 'used/notes'), '')
      for (const target of ['new/nested', 'used', 'data']) {
        const { code, error } = await shell(directory, `head -c 9000 monday | quorate restore - --local ${target}`)
        expect(code).to.equal(1)
        expect(error).to.match(/^quorate restore: [^\n]+BAD_BACKUP\)\n$/)
      }
      expect(await readdir(directory)).to.have.members(['data', 'monday', 'used'])
      expect(await readdir(join(directory, 'used'))).to.deep.equal(['notes'])
      expect(await readdir(join(directory, 'data'))).to.include('local')
    }))

  it('leaves nothing when it is interrupted while a named pipe has no writer', () =>
    withTempDirectory(async (directory) => {
      execFileSync('mkfifo', [join(directory, 'fifo')])
      const child = start(directory, 'restore', 'fifo', '--local', 'new')
      await until(() => existsSync(join(directory, 'new/local')))
      child.kill('SIGINT')
      expect(await endOf(child)).to.deep.equal({ code: 'SIGINT', out: '', error: '' })
      expect(await readdir(directory)).to.deep.equal(['fifo'])
    }))
})

describe('quorate backup', () => {
  for (const signal of ['SIGTERM', 'SIGUSR2', 'SIGALRM'] as const)
    it(`keeps the earlier backup and removes its partial file after ${signal}`, () =>
      withTempDirectory(async (directory) => {
        await writeFile(join(directory, 'nightly'), 'earlier')
        // A seed that never responds keeps the command waiting with its file open.
        const seed = createServer((socket) => socket.on('error', () => {}).resume()).listen(0, '127.0.0.1')
        await once(seed, 'listening')
        try {
          const address = `127.0.0.1:${(seed.address() as AddressInfo).port}`
          const child = start(directory, 'backup', 'nightly', '--seeds', address, '--timeout-ms', '900000')
          await once(seed, 'connection')
          expect(await readdir(directory)).to.have.length(2)
          child.kill(signal)
          expect(await endOf(child)).to.deep.equal({ code: signal, out: '', error: '' })
        } finally {
          seed.close()
        }
        expect(await readdir(directory)).to.deep.equal(['nightly'])
        expect(await readFile(join(directory, 'nightly'), 'utf8')).to.equal('earlier')
      }))

  it('keeps the earlier backup when the new one cannot be written', () =>
    withStore(async (directory) => {
      await withCluster(1, async ({ addresses }) => {
        const { code, error } = await shell(directory, `ulimit -f 0; quorate backup monday --seeds ${addresses[0]}`)
        expect(code).to.equal(1)
        expect(error).to.match(/^quorate backup: EFBIG[^\n]+\n$/)
      })
      expect(await readdir(directory)).to.have.members(['data', 'monday'])
      expect(await verifyBackup(join(directory, 'monday'))).to.include({ entries: 4 })
    }))

  it('leaves no checkpoint in a local store when its reader leaves or stalls', () =>
    withStore(async (directory) => {
      const checkpoints = () => readdir(join(directory, 'data/quorate-copies')).catch(() => [])
      const { code, error } = await shell(directory, 'quorate backup - --local data | head -c 1')
      expect(code).to.equal(1)
      expect(error).to.equal('quorate backup: The reader closed the pipe before the backup was complete\n')
      expect(await checkpoints()).to.deep.equal([])

      execFileSync('mkfifo', [join(directory, 'fifo')])
      for (const target of ['-', 'fifo']) {
        const child = start(directory, 'backup', target, '--local', 'data')
        const reader = target === '-' ? undefined : await open(join(directory, 'fifo'))
        await (reader?.read(Buffer.alloc(100), 0, 100) ?? once(child.stdout, 'readable'))
        expect(await checkpoints()).to.have.length(1)
        expect(await killChild(child, 'SIGTERM')).to.equal('SIGTERM')
        child.stdout.destroy()
        await reader?.close()
        expect(await checkpoints(), target).to.deep.equal([])
      }
    }))
})

/** Tests `quorate lock` as a child process: it runs a program under a lock and exits with that program's code. */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { expect } from 'chai'
import { openNode } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { endOf, spawnChild } from '../support/child.js'
import { withTempDirectory } from '../support/directories.js'
import { main } from './support.js'

const start = (...words: string[]): ChildProcess =>
  spawnChild(process.execPath, [main, 'lock', ...words], { stdio: ['ignore', 'pipe', 'pipe'] })

/** Waits until `quorate lock` forwards a signal, which shows that it has finished starting the script. */
const greeting = 'trap heard=1 HUP; kill -HUP $PPID; until [ $heard ]; do :; done'
/** A script whose work is done by a child process that would outlast any test. */
const script = ['sh', '-c', `${greeting}; (echo runs; exec sleep 200); echo done`]

describe('quorate lock', () => {
  it('runs a program under a cluster lock (token, exit code, signals, --try, --wait), and stops it on a loss', () =>
    withTempDirectory(async (location) => {
      const transport = tcp({ listen: '127.0.0.1:0' })
      const node = await openNode({ id: 'a', location, transport, bootstrap: true })
      const lock = (...words: string[]) => start('job', '--seeds', transport.address, ...words)
      const program = (text: string) => ['--', process.execPath, '-e', text]
      try {
        const done = await endOf(
          lock('--wait', '0.001', ...program('console.log(process.env.QUORATE_LOCK_TOKEN); process.exitCode = 7')),
        )
        expect(done).to.include({ code: 7, error: '' })
        expect(Number(done.out)).to.be.greaterThan(0)

        const waiting = "console.log('runs'); setInterval(() => {}, 1000)"
        const first = lock(...program(waiting))
        await once(first.stdout!, 'data')
        const refused = await Promise.all([
          endOf(lock('--try', ...program(''))),
          endOf(lock('--wait', '0.1', ...program(''))),
        ])
        for (const { code, error } of refused) {
          expect(code).to.equal(1)
          expect(error).to.include('LOCK_TIMEOUT')
        }
        first.kill('SIGTERM')
        expect((await endOf(first)).code).to.equal(128 + 15)

        // The output closes only when the script's child has exited too.
        const second = lock('--', ...script)
        await once(second.stdout!, 'data')
        const { holder } = await node.locks.inspect('job')
        await node.locks.forceRelease('job', holder!.token)
        const lost = await endOf(second)
        expect(lost.code).to.equal(1)
        expect(lost.error).to.include('LOCK_LOST')
      } finally {
        await node.close()
      }
    }))

  it('runs programs sequentially on a local store', () =>
    withTempDirectory(async (location) => {
      const text = `const { appendFileSync } = require('fs'); const log = ${JSON.stringify(join(location, 'log'))}
        appendFileSync(log, 'a'); setTimeout(() => { appendFileSync(log, 'b'); process.stdout.write(require('fs').readFileSync(log)) }, 50)`
      const ends = await Promise.all(
        [1, 2, 3].map(() => endOf(start('job', '--local', join(location, 'data'), '--', process.execPath, '-e', text))),
      )
      expect(ends.map(({ out, error }) => out + error).sort()).to.deep.equal(['ab', 'abab', 'ababab'])
    }))

  it('forwards every signal that it can, and keeps the lock meanwhile', () =>
    withTempDirectory(async (location) => {
      const names = 'HUP INT QUIT USR1 USR2 ALRM ABRT WINCH CONT TSTP TTIN TTOU URG VTALRM PROF XCPU XFSZ SYS TERM'
      const signals = names.split(' ').map((name) => `SIG${name}` as NodeJS.Signals)
      const text = `for (const name of ${JSON.stringify(signals)})
          process.on(name, () => { console.log(name); if (name === 'SIGTERM') process.exit(7) })
        setInterval(() => {}, 1000); console.log('runs')`
      const child = start('job', '--local', location, '--', process.execPath, '-e', text)
      const end = endOf(child)
      for (const signal of signals) {
        await Promise.race([once(child.stdout!, 'data'), end])
        child.kill(signal)
      }
      expect(await end).to.deep.equal({ code: 7, error: '', out: `runs\n${signals.join('\n')}\n` })
    }))

  for (const signal of ['SIGINT', 'SIGTERM', 'SIGKILL'] as const)
    it(`leaves no process of a script running without the lock after ${signal}`, () =>
      withTempDirectory(async (location) => {
        const child = start('job', '--local', location, '--', ...script)
        await once(child.stdout!, 'data')
        child.kill(signal)
        const code = { SIGINT: 130, SIGTERM: 143, SIGKILL: 'SIGKILL' }[signal]
        expect(await endOf(child)).to.deep.equal({ code, out: '', error: '' })
      }))
})

/** Tests what commands print and leave behind: one-line errors, escaping on a terminal, and exact data in a pipe. */
import { execFileSync } from 'node:child_process'
import { open, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { messageOf } from '../../src/base/errors.js'
import { describeError } from '../../src/command/command.js'
import { openLocal } from '../../src/index.js'
import { endOf } from '../support/child.js'
import { withCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { onTerminal, shell, start } from './support.js'

const raw = 'a\u001b[2J\u009b\u202ez'
const escaped = 'a\\u001b[2J\\u009b\\u202ez'
const library = new URL('../../src/mapreduce/api/job.js', import.meta.url).href

function writeJob(directory: string, functions: string, prelude = ''): Promise<void> {
  const job = `defineJob({ name: 'a', map() {}, reduce() {}, ${functions} })`
  return writeFile(
    join(directory, 'job.mjs'),
    `import { defineJob } from '${library}'\n${prelude}\nexport default ${job}`,
  )
}

describe('the output of a command', () => {
  it('is escaped on a terminal, and exact in a pipe', () =>
    withTempDirectory(async (directory) => {
      const store = await openLocal({ location: join(directory, 'data') })
      await store.kv.put('key', `${raw}\n\tnext`)
      await store.close()
      await writeFile(join(directory, 'input'), `${raw}\n`)
      await writeJob(directory, "map({ text }, { emit }) { console.log('logged', text); emit(text, 1) }")
      const script = `quorate get key --local data; quorate get key --json --local data; quorate map job.mjs <input
        quorate run sort input --workers 1 2>/dev/null`
      const shown = await onTerminal(directory, `${script}; quorate backup - --local data; quorate verify -`)
      expect(shown.replace(/[\n\t]/g, '')).to.not.match(/[\p{Cc}\u202e]/u)
      expect(shown).to.include(`${escaped}\n\tnext\n`).and.include(`logged ${escaped}\n${escaped}\t1\n${escaped}\n`)
      expect(JSON.parse(shown.split('\n')[2]!).value).to.equal(`${raw}\n\tnext`)
      expect(shown.match(/this is a terminal/g)).to.have.length(2)
      const { out } = await shell(directory, script)
      expect(out).to.include(`${raw}\n\tnext\n`).and.include(`${raw}\t1\n${raw}\n`)
    }))

  it('escapes input in errors, warnings and counters', () =>
    withTempDirectory(async (directory) => {
      await writeFile(join(directory, 'log.jsonl'), `${raw}\n`)
      await writeJob(directory, 'map({ text }, { counter }) { counter(text).add(1); process.emitWarning(text) }')
      const { error } = await shell(
        directory,
        `quorate "$(cat log.jsonl)"; quorate map job.mjs <log.jsonl
        for more in 0 1; do quorate run count-by level log.jsonl --workers 1 --skip-bad-records $more; done`,
      )
      expect(error.replaceAll('\n', '')).to.not.match(/[\p{Cc}\u202e]/u)
      expect(
        error.split('\n').filter((line) => line.includes(escaped)),
        error,
      ).to.have.length(5)
    }))
})

describe('an error on the command line', () => {
  const failures: [what: string, prelude: string, script: string, line: RegExp][] = [
    ['an exception in a timer', "setTimeout(() => { throw new Error('a\\nb') })", 'map job.mjs', /: a b$/],
    ['an unhandled rejection', "Promise.reject(new Error('lost'))", 'run job.mjs job.mjs', /: lost$/],
    ['a promise that never settles', 'await new Promise(() => {})', 'map job.mjs', /never settles$/],
    ['a full disk', '', 'run sort job.mjs --workers 1 >/dev/full', /ENOSPC/],
  ]
  for (const [what, prelude, script, line] of failures)
    it(`is one line after ${what}`, () =>
      withTempDirectory(async (directory) => {
        await writeJob(directory, '', prelude)
        const { code, error } = await shell(directory, `quorate ${script}`)
        expect(error).to.match(/^quorate \w+: [^\n]+\n$/)
        expect(error.trimEnd()).to.match(line)
        expect(code).to.equal(1)
        expect(await readdir(directory)).to.deep.equal(['job.mjs'])
      }))

  it('describes any thrown value', () => {
    expect(describeError(new AggregateError([new Error('a'), new Error('b')]))).to.equal('a; b')
    expect(describeError(Object.assign(Object.create(null), { status: 5 }))).to.include('status: 5')
    expect(messageOf(Object.create(null))).to.include('{}')
    expect(describeError(new RangeError())).to.equal('RangeError')
    expect(describeError('a\r\n  b\rc')).to.equal('a b\\u000dc')
  })
})

describe('an interrupted job command', () => {
  const commands = [
    ['SIGUSR2', 140, 'run job.mjs - --out result'],
    ['SIGTERM', 'SIGTERM', 'map job.mjs -'],
    ['SIGINT', 'SIGINT', 'reduce job.mjs'],
  ] as const
  for (const [signal, code, words] of commands)
    it(`leaves no files: ${words}, ${signal}`, () =>
      withTempDirectory(async (directory) => {
        await writeJob(directory, 'sortValues: (value) => value')
        const child = start(directory, ...words.split(' '))
        await until(async () => (await readdir(directory)).length > 1)
        child.kill(signal)
        expect(await endOf(child)).to.deep.equal({ code, out: '', error: '' })
        expect(await readdir(directory)).to.deep.equal(['job.mjs'])
      }))

  it('leaves no files when the writer of its named pipe stalls', () =>
    withTempDirectory(async (directory) => {
      execFileSync('mkfifo', [join(directory, 'fifo')])
      const child = start(directory, 'run', 'sort', 'fifo', '--out', 'result')
      const writer = await open(join(directory, 'fifo'), 'w')
      child.kill('SIGTERM')
      await until(() => child.exitCode !== null, 'the command exits').finally(() => writer.close())
      expect(child.exitCode).to.equal(143)
      expect(await readdir(directory)).to.deep.equal(['fifo'])
    }))

  it('leaves no files when it runs on a cluster and its reader closes the pipe', () =>
    withTempDirectory((directory) =>
      withCluster(1, async ({ addresses }) => {
        const child = start(directory, 'run', 'sort', '-', '--seeds', addresses[0]!)
        child.stdout.destroy()
        child.stdin.end('a\n')
        expect(await endOf(child)).to.include({ code: 0, error: '' })
        expect(await readdir(directory)).to.deep.equal([])
      }),
    ))
})

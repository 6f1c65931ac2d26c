/** Runs the test command and the release check in a copy of the project that has a single, small test file. */
import { spawnSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { expect } from 'chai'
import { root } from '../docs/support/pages.js'
import { notRun } from '../support/not-run.js'

const sample = 'test/package/sample.test.ts'
const variants = `
  it('always runs', () => { for (const round of [1, 2]) console.log('size', sized(1, 9)) })
  it(thorough('runs too', false), () => {})
  thoroughIt('is expensive', () => {})
  describe(thorough('a tool'), () => {
    before(() => console.log('installing'))
    it('starts', () => {})
    it('stops', () => {})
  })`

describe('the summary', () => {
  const files = readdirSync(join(root, 'test'), { recursive: true, encoding: 'utf8' }).filter((name) =>
    name.endsWith('.test.ts'),
  )
  let cwd: string

  function write(path: string, text: string): void {
    mkdirSync(dirname(join(cwd, path)), { recursive: true })
    writeFileSync(join(cwd, path), text)
  }

  function run(tests: string, ...args: string[]) {
    const code = `import { sized, thorough, thoroughIt } from '../support/thorough.js'\n${tests}`
    write(sample, code)
    write('dist/test/package/sample.test.js', code)
    const env = { ...process.env, THOROUGH: undefined, THREAD: undefined }
    const { status, stdout, stderr } = spawnSync(process.execPath, args, { cwd, env, encoding: 'utf8' })
    return { stdout, stderr, ending: [stdout.trimEnd().split('\n').at(-1), status] }
  }
  const test = (tests: string, ...args: string[]) => run(tests, 'scripts/test.mjs', '--skip-build', sample, ...args)
  const check = (tests: string, part = 'toolchains') => run(tests, 'scripts/release-check.mjs', part)

  before(() => {
    cwd = mkdtempSync(join(tmpdir(), 'quorate-summary-'))
    for (const name of files)
      for (const path of [`test/${name}`, `dist/test/${name.replace(/ts$/, 'js')}`]) write(path, '')
    for (const path of ['scripts', 'package.json', '.mocharc.json'])
      cpSync(join(root, path), join(cwd, path), { recursive: true })
    rmSync(join(cwd, 'dist/test/support'), { recursive: true, force: true })
    for (const path of ['node_modules', 'dist/test/support']) symlinkSync(join(root, path), join(cwd, path), 'junction')
  })

  after(() => rmSync(cwd, { recursive: true, force: true }))

  it('counts the files, tests, campaigns and thread variants that were left out', () => {
    const threads = `import { usualThreadMode } from '../support/thread-mode.js'`
    const { stdout, ending } = test(threads + variants, '--grep', 'always|tool')
    const [, quick, slow, thorough, rest] =
      /^LEFT OUT: quick files: (\d+), slow files: (\d+), thorough files: (\d+), (.*)/m.exec(stdout)!
    expect(Number(quick) + Number(slow) + Number(thorough)).to.equal(files.length)
    expect(rest).to.equal(
      'thorough tests: 3, other tests: 1, full-size campaigns: 1, files in the other thread mode: 1',
    )
    expect(stdout).to.include('size 1').and.not.include('installing')
    expect(ending).to.deep.equal(['1 passed, 0 failed', 0])
  })

  it('includes the CPU time of child processes', function () {
    if (process.platform !== 'linux') notRun(this, 'only Linux reports it')
    const { stdout } = test(`
      import { execFileSync } from 'node:child_process'
      it('starts a busy child', () => {
        execFileSync(process.execPath, ['-e', 'while (process.cpuUsage().user + process.cpuUsage().system < 5e5);'])
        console.log('own', (process.cpuUsage().user + process.cpuUsage().system) / 1e6)
      })`)
    const numberAt = (pattern: RegExp) => Number(pattern.exec(stdout)![1])
    const seconds = numberAt(/sample.test.ts \(.*, (.*) s of CPU/)
    expect(seconds).to.be.above(numberAt(/own (.*)/) + 0.4)
    expect(numberAt(/TOTAL: .*, (.*) s of CPU/)).to.equal(seconds)
  })

  it('reports a failure if a process hangs while it exits, and kills the process', () => {
    const hanging = `it('passes', () => void process.on('exit', () => {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30_000)
      console.log('survived')
    }))`
    const shortTimeout = '--import=data:text/javascript,process.env.QUORATE_TEST_EXIT_TIMEOUT_MS=500'
    const { stdout, ending } = run(hanging, shortTimeout, 'scripts/test.mjs', '--skip-build', sample)
    expect(stdout).to.include('still running 500 ms after the last test').and.not.include('survived')
    expect(ending).to.deep.equal(['1 passed, 1 failed', 1])
  })

  it('lists a test that cannot run, and counts it as failed only if all are required', () => {
    const tests = `
      import { inapplicable, notRun } from '../support/not-run.js'
      it('passes', () => {})
      it('mounts', function () { notRun(this, 'no permission') })
      it('is switched off', function () { inapplicable(this) })`
    for (const [flags, ending] of [
      [[], ['1 passed, 0 failed', 0]],
      [['--require-all'], ['1 passed, 1 failed', 1]],
    ] as const) {
      const result = test(tests, ...flags)
      expect(result.stdout.match(/^NOT RUN: .*/gm)).to.deep.equal(['NOT RUN: mounts (no permission)'])
      expect(result.stdout).to.match(/^LEFT OUT: .*inapplicable tests: 1/m)
      expect(result.ending).to.deep.equal(ending)
    }
  })

  it('records the cost of a file only if all its tests have passed, and keeps the other records', () => {
    const costs = () => JSON.parse(readFileSync(join(cwd, 'scripts/test-costs.json'), 'utf8'))
    const other = 'test/raft/log.test.ts'
    write('scripts/test-costs.json', JSON.stringify({ [sample]: [999, 999], [other]: [1.5, 2], 'test/gone': [1, 1] }))
    test(`it('fails', () => { throw new Error() })`, '--record')
    expect(costs()[sample]).to.deep.equal([999, 999])
    test(`it('passes', () => {})`, '--record')
    expect(costs()[sample][0]).to.be.above(0).and.below(999)
    expect(costs())
      .to.deep.include({ [other]: [1.5, 2] })
      .and.not.have.property('test/gone')
  })

  it('reports a failure if two arguments select the files', () => {
    const { stderr, ending } = test(variants, '--changed')
    expect(stderr).to.include(`--changed and ${sample} each select`)
    expect(ending).to.deep.equal(['0 passed, 1 failed', 1])
  })

  describe('of repeated runs', () => {
    it('counts every run, and fails if a single one fails', () => {
      const failsOnce = `
        import { mkdirSync } from 'node:fs'
        it('fails in the first run', () => {
          try { mkdirSync('first-run') } catch { return }
          throw new Error('a race')
        })`
      const { stdout, ending } = test(failsOnce, '--repeat', '3')
      expect(stdout).to.include(`REPEATED: ${sample} failed in 1 of 3 runs`)
      expect(ending).to.deep.equal(['2 passed, 1 failed', 1])
    })

    it('comes from runs that overlap, each in its own lane', () => {
      const meets = `
        import { existsSync, mkdirSync } from 'node:fs'
        import { setTimeout } from 'node:timers/promises'
        it('meets the other run', async () => {
          mkdirSync('lane-' + process.env.QUORATE_TEST_LANE)
          while (!existsSync('lane-0') || !existsSync('lane-1')) await setTimeout(10, null, { ref: false })
        })`
      expect(test(meets, '--repeat=2').ending).to.deep.equal(['2 passed, 0 failed', 0])
    })

    it('reports a failure if the number of runs is missing or invalid', () => {
      for (const flag of ['--repeat', `--repeat ${sample}`, '--repeat 0', '--repeat=1.5', '--repeat=10001']) {
        const { stderr, ending } = test(variants, ...flag.split(' '))
        expect(stderr, flag).to.include('--repeat needs the number of runs')
        expect(ending, flag).to.deep.equal(['0 passed, 1 failed', 1])
      }
    })
  })

  describe('of the release check', () => {
    it('counts the thorough tests of a part, and names the other parts', () => {
      const { stdout, ending } = check(variants)
      expect(stdout)
        .to.include('size 9')
        .and.match(/^Commit .*\ntoolchains: 5 passed, 0 failed.*\nLEFT OUT: .*soak/m)
      expect(ending).to.deep.equal(['5 passed, 0 failed', 0])
    })

    it('counts a test that cannot run as failed', () => {
      const { ending } = check(`${variants}; it('cannot run'); it('fails', () => { throw new Error() })`)
      expect(ending).to.deep.equal(['5 passed, 2 failed', 1])
    })

    it('counts a part that crashes as failed, and refuses an unknown part', () => {
      expect(check('', 'soak').ending).to.deep.equal(['0 passed, 1 failed', 1])
      expect(check('', 'stor').stderr).to.match(/"stor" is not a part.*store/)
    })
  })
})

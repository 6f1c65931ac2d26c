/** Tests how a job on a real Spark fails, is retried, shows its progress and is cancelled. */
import { existsSync, readFileSync } from 'node:fs'
import { readdir, readFile } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { expect } from 'chai'
import { onTerminal } from '../command/support.js'
import { endOf } from '../support/child.js'
import { until } from '../support/conditions.js'
import { thoroughIt } from '../support/thorough.js'
import { isRunning, jobModule, lines, type Project, recipe, sparkEnvironment, withProject } from './support.js'

const count = 'reduce: (_key, values) => [...values].length'

describe('a job on Spark', () => {
  it("fails with its own error first, leaves no output, and keeps Spark's log", () => {
    const sales = `country,amount\n${lines(1000, (index) => `FR,${index === 900 ? 'N/A' : index}`)}`
    return withProject({ 'sales.mjs': recipe('job-recipes.md', 'sales'), 'may.csv': sales }, async (project) => {
      const words = ['sales.mjs', 'may.csv', '--out', 'out', '--split-bytes', '1000']
      const { code, error } = await project.run([...words, ...project.flags()])
      const [ownError] = (await project.run(words)).error.split(' on node ')
      expect(ownError).to.match(/^quorate run: may\.csv:902: "FR,N\/A": /)
      expect(code).to.equal(1)
      expect(error.split(' on node ')[0]).to.equal(ownError)
      const [, log] = /^[^\n]*\. Spark's log is in (\S+) \[command line: .*\] \(TASK_FAILED\)\n$/.exec(error)!
      expect(await readFile(log!, 'utf8'))
        .to.include('Running Spark version')
        .and.include('at parseNumber')
      expect(await project.leftovers()).to.deep.equal([basename(log!)])
      expect(existsSync(project.path('out'))).to.equal(false)
    })
  })

  thoroughIt('fails if its process exits with code 0, and names the key', () => {
    const job = jobModule("map: ({ text }, { emit }) => emit(text, 1), reduce: (key) => key === 'b' && process.exit(0)")
    return withProject({ 'own.mjs': job, 'in.txt': 'a\nb\n' }, async (project) => {
      const { code, error, out } = await project.run(['own.mjs', 'in.txt', ...project.flags()])
      expect({ code, out }).to.deep.equal({ code: 1, out: '' })
      expect(error).to.match(/^quorate run: key "b": The task's process exited with code 0/)
    })
  })

  thoroughIt('fails if the tasks together have skipped too many records', () => {
    const job = jobModule(`map({ text }) { if (text % 100 === 0) throw new Error('round') }, ${count}`)
    return withProject({ 'own.mjs': job, 'in.txt': lines(300, String) }, async (project) => {
      const words = 'own.mjs in.txt --out out --split-bytes 100 --skip-bad-records 2'.split(' ')
      const { error } = await project.run([...words, ...project.flags()])
      expect(error)
        .to.include('More than 2 bad records')
        .and.match(/ --skip-bad-records.*\] \(TOO_MANY_BAD_RECORDS/)
      expect(existsSync(project.path('out'))).to.equal(false)
    })
  })

  it('is retried and counted once, reads files that Spark ships, shows its progress, and needs no installed package', () => {
    const job = jobModule(
      `map({ text }, { emit, counter, attempt }) {
        counter(readFileSync('name.txt', 'utf8')).add(1)
        emit(text.length + '', 1)
        if (text === '299' && attempt === 1) process.kill(process.ppid, 'SIGKILL')
      }, ${count}`,
      "import { readFileSync } from 'node:fs'",
    )
    const files = { 'own.mjs': job, 'in.txt': lines(300, String), 'name.txt': 'lines' }
    const run = async (project: Project) => {
      const settings = `SPARK_LOCAL_IP=127.0.0.1 JAVA_TOOL_OPTIONS='${sparkEnvironment.JAVA_TOOL_OPTIONS}'`
      const flags = project.flags('local[2,2]').map((word) => `'${word}'`)
      const command = `quorate run own.mjs in.txt --out out --json --reducers 1 --split-bytes 100 --spark-log kept.log`
      const script = `${settings} ${command} ${flags.join(' ')} -- --files name.txt --name chosen > result.json`
      const shown = await onTerminal(project.directory, script)
      expect(shown).to.match(/plan: 0 of 1.*map: 0 of 2.*map: 1 of 2.*reduce: 0 of 1/s)
      const { same, stats } = await project.resultIn('out', await readFile(project.path('result.json'), 'utf8'))
      expect(same.parts).to.deep.equal(['1\t10\n2\t90\n3\t200\n'])
      expect(same.counters).to.deep.equal({ lines: 300 })
      expect(stats).to.include({ attempts: 5, retried: 1 })
      expect(await readFile(project.path('kept.log'), 'utf8')).to.include('Submitted application: chosen')
    }
    return withProject(files, run, { isInstalled: false })
  })

  for (const [signal, code] of [
    ['SIGINT', 130],
    ['SIGKILL', 'SIGKILL'],
  ] as const)
    it(`ends with all of its processes and temporary output after ${signal}`, () => {
      const job = jobModule(
        `map(_record, { params }) {
          const jvm = readFileSync('/proc/' + process.ppid + '/stat', 'latin1').split(') ')[1].split(' ')[1]
          writeFileSync(params, [process.pid, process.ppid, jvm] + '.')
          Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)
        }, ${count}`,
        "import { readFileSync, writeFileSync } from 'node:fs'",
      )
      return withProject({ 'own.mjs': job, 'in.txt': 'a', 'remote/other': '' }, async (project) => {
        const marker = project.path('started')
        const words = ['own.mjs', 'in.txt', '--params', JSON.stringify(marker), ...project.flags()]
        const child = project.start([...words, '--out', signal === 'SIGINT' ? 'viewfs://test/remote/out' : 'out'])
        const ending = endOf(child)
        await until(() => existsSync(marker) && readFileSync(marker, 'utf8').endsWith('.'), 'the map', 90_000, 100)
        const pids = readFileSync(marker, 'utf8').split(',').map(Number)
        expect((await project.leftovers()).filter((name) => name.includes('.tmp'))).to.have.length(2)
        child.kill(signal)
        expect(await ending).to.deep.equal({ code, out: '', error: '' })
        if (signal === 'SIGINT') expect(isRunning(pids[2]!), 'the JVM').to.equal(false)
        await until(() => !pids.some(isRunning), 'the end of the processes')
        // A command that was killed leaves Spark's log. The next run removes its other files.
        if (signal === 'SIGKILL') await project.run(['sort', 'in.txt'])
        const isKept = (name: string) => signal === 'SIGKILL' && name.endsWith('.log')
        expect((await project.leftovers()).filter((name) => !isKept(name))).to.deep.equal([])
        expect(await readdir(join(project.directory, 'remote'))).to.deep.equal(['other'])
      })
    })
})

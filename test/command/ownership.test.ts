/** Tests that commands delete and replace only their own files. */
import { existsSync } from 'node:fs'
import { lstat, mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { endOf } from '../support/child.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { inProcess } from './in-process.js'
import { shell, start } from './support.js'

const quorate = (cwd: string, line: string) => inProcess(cwd, line.split(' '))

describe('what a command may delete', function () {
  this.timeout(120_000)

  it("never writes over a store's files, and keeps a link to a new file", () =>
    withTempDirectory(async (cwd) => {
      for (const name of ['data', 'other']) await (await openLocal({ location: join(cwd, name) })).close()
      const expectRefusal = async (line: string) =>
        expect((await quorate(cwd, line)).error, line).to.include('is reserved')
      await expectRefusal('backup data/owner --local data')
      await shell(cwd, 'ln -s data/local/CURRENT link')
      await expectRefusal('export link --local data')
      await shell(cwd, 'mv data/local volume; ln -s ../volume data/local; ln -s data/monday latest')
      await expectRefusal('salvage other data/local/CURRENT')
      await expectRefusal('run word-count in --engine spark --spark-log other/local/CURRENT')
      expect(await quorate(cwd, 'backup latest --local data')).to.include({ code: 0 })
      expect((await lstat(join(cwd, 'latest'))).isSymbolicLink()).to.equal(true)
    }))

  it("never replaces an input with Spark's log", () =>
    withTempDirectory(async (cwd) => {
      await writeFile(join(cwd, 'in'), 'a\n')
      const { error } = await quorate(cwd, 'run word-count in --engine spark --spark-log ./in')
      expect(error).to.include('which the job reads')
      expect(await readFile(join(cwd, 'in'), 'utf8')).to.equal('a\n')
    }))

  it('keeps a file that appears beside the store of a restore that fails', () =>
    withTempDirectory(async (cwd) => {
      const child = start(cwd, 'restore', '-', '--local', 'data')
      const ended = endOf(child)
      await until(() => existsSync(join(cwd, 'data/local/CURRENT')), 'the store exists')
      await writeFile(join(cwd, 'data/notes'), '')
      child.stdin.end('not a backup')
      await ended
      expect(await readdir(join(cwd, 'data'))).to.deep.equal(['notes'])
    }))

  it('refuses a --resume directory whose state would contain the output or foreign files', () =>
    withTempDirectory(async (cwd) => {
      const errorOf = async (out: string) => (await quorate(cwd, `run word-count in --resume work --out ${out}`)).error
      await writeFile(join(cwd, 'in'), 'a\n')
      expect(await errorOf('work/_quorate-run/store/out')).to.include('is in it: name another directory')
      await mkdir(join(cwd, 'work/_quorate-run/db'), { recursive: true })
      expect(await errorOf('out')).to.include('is in it: name another directory')
    }))

  it('keeps the working directory after --resume .', () =>
    withTempDirectory(async (cwd) => {
      const script = 'echo a >in; mkdir work; cd work; quorate run word-count ../in --resume . --out ../out --workers 1'
      expect(await shell(cwd, script)).to.include({ code: 0 })
      expect(await readdir(join(cwd, 'work'))).to.deep.equal([])
    }))

  it('keeps a directory that only resembles an abandoned temporary one', () =>
    withTempDirectory(async (cwd) => {
      const script = 'mkdir quorate-run-1; echo 99999999 >quorate-run-1/owner; echo a >in; quorate run word-count in'
      expect(await shell(cwd, script)).to.include({ code: 0 })
      expect(await readdir(cwd)).to.have.members(['in', 'quorate-run-1'])
    }))
})

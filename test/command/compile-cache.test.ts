/** Tests where the executable keeps its compiled code, and that it runs without a cache where none is safe. */
import { spawnSync } from 'node:child_process'
import { chmodSync, chownSync, mkdirSync, readdirSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { release } from '../../src/base/protocol.js'
import { endOf, spawnChild } from '../support/child.js'
import { withTempDirectory } from '../support/directories.js'
import { notRun } from '../support/not-run.js'
import { main } from './support.js'

const otherUser = 65_534
const openStore = `const { openLocal } = await import('${new URL('../../bundle/index.js', import.meta.url)}')
  await (await openLocal({ location: 'data' })).close()`

/** Runs Node.js with `home` as its home, working and temporary directory. It must succeed without a message. */
async function outputOf(home: string, words: string[], variables: NodeJS.ProcessEnv = {}): Promise<string> {
  const env = { PATH: process.env['PATH'], HOME: home, TMPDIR: home, ...variables }
  const { code, out, error } = await endOf(spawnChild(process.execPath, words, { cwd: home, env }))
  expect({ code, error }).to.deep.equal({ code: 0, error: '' })
  return out
}

const treeOf = (home: string) => readdirSync(home, { recursive: true, encoding: 'utf8' })

/** Runs a command, and returns the paths that it has created below `home`. */
async function createdIn(home: string, variables?: NodeJS.ProcessEnv, nodeFlags: string[] = []): Promise<string[]> {
  const before = treeOf(home)
  expect(await outputOf(home, [...nodeFlags, main, '--version'], variables)).to.equal(`${release}\n`)
  return treeOf(home).filter((path) => !before.includes(path))
}

function directory(home: string, path: string, mode: number): string {
  mkdirSync(join(home, path), { recursive: true })
  chmodSync(join(home, path), mode)
  return join(home, path)
}

describe('the compile cache of the command', () => {
  it("is private, lies in the user's cache directory, and is used by the next run", () =>
    withTempDirectory(async (home) => {
      const created = await createdIn(home)
      expect(created.filter((path) => !path.startsWith('.cache/quorate'))).to.deep.equal(['.cache'])
      expect(statSync(join(home, '.cache/quorate')).mode & 0o777).to.equal(0o700)
      const env = { HOME: home, NODE_DEBUG_NATIVE: 'COMPILE_CACHE' }
      const { error } = await endOf(spawnChild(process.execPath, [main, '--version'], { env }))
      expect(error).to.match(/chunks\/.* was accepted/)
    }))

  it('follows XDG_CACHE_HOME, also into a shared directory in which nobody can replace it', () =>
    withTempDirectory(async (home) => {
      const created = await createdIn(home, { XDG_CACHE_HOME: directory(home, 'shared', 0o1777) })
      expect(created).to.have.length.above(2)
      expect(created.filter((path) => !path.startsWith('shared/quorate'))).to.deep.equal([])
    }))

  it('gives way to NODE_COMPILE_CACHE', () =>
    withTempDirectory(async (home) => {
      expect(await createdIn(home, { NODE_COMPILE_CACHE: 'own' }))
        .to.include('own')
        .and.not.include('.cache')
    }))

  const withoutCache: Record<string, (home: string) => Promise<string[]>> = {
    'with NODE_DISABLE_COMPILE_CACHE': (home) => createdIn(home, { NODE_DISABLE_COMPILE_CACHE: '1' }),
    'without permission to write': (home) => createdIn(home, {}, ['--permission', '--allow-fs-read=*']),
    'if the home directory is missing': (home) => createdIn(home, { HOME: join(home, 'missing') }),
    'if the home directory is a relative path': (home) => createdIn(home, { HOME: '.' }),
    'if a file is in its way': (home) => {
      writeFileSync(join(home, '.cache'), '')
      return createdIn(home)
    },
    'if others can read it': (home) => {
      directory(home, '.cache/quorate', 0o755)
      return createdIn(home)
    },
    'if others can replace a directory above it': (home) => {
      directory(home, 'open', 0o777)
      return createdIn(home, { HOME: directory(home, 'open/home', 0o700) })
    },
  }
  for (const [condition, run] of Object.entries(withoutCache))
    it(`is not written ${condition}`, async () => expect(await withTempDirectory(run)).to.deep.equal([]))

  for (const path of ['.', '.cache/quorate'])
    it(`is not written by root if another user owns ~/${path}`, function () {
      if (process.geteuid?.() !== 0) notRun(this, 'it needs root')
      return withTempDirectory(async (home) => {
        chownSync(directory(home, path, 0o700), otherUser, otherUser)
        expect(await createdIn(home)).to.deep.equal([])
      })
    })

  it('leaves no files on a full disk', function () {
    if (spawnSync('unshare', ['-rm', 'true']).status !== 0) notRun(this, 'it needs a mount namespace')
    return withTempDirectory(async (home) => {
      const script = 'mount -t tmpfs -o size=16k,mode=700 full "$HOME" && "$@" --version && find "$HOME" -type f'
      const words = ['-rm', 'sh', '-c', script, 'sh', process.execPath, main]
      const ending = await endOf(spawnChild('unshare', words, { env: { PATH: process.env['PATH'], HOME: home } }))
      expect(ending).to.deep.include({ code: 0, out: `${release}\n`, error: '' })
    })
  })

  const printCache = `console.log(process.getBuiltinModule('node:module').getCompileCacheDir())`

  it('does not reach the program of quorate lock', () =>
    withTempDirectory(async (home) => {
      await outputOf(home, ['-e', openStore])
      const words = [main, 'lock', 'name', '--local', 'data', '--', process.execPath, '-e', printCache]
      expect(await outputOf(home, words)).to.equal('undefined\n')
    }))

  it('is not enabled by the library', () =>
    withTempDirectory(async (home) => {
      expect(await outputOf(home, ['-e', `${openStore}; ${printCache}`])).to.equal('undefined\n')
    }))
})

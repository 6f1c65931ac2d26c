/** Tests how the patches of LevelDB (native/patches) are applied. Nothing here runs a compiler. */
import { execFile } from 'node:child_process'
import { appendFile, cp, readdir, readFile, symlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { packageFileUrl } from '../../../../src/base/package-files.js'
import { failureOf } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { requireOwnBuild } from '../../../support/leveldb-build.js'

const run = promisify(execFile)
const root = fileURLToPath(packageFileUrl(''))
const original = join(root, 'node_modules/classic-level')
const patches = join(root, 'native/patches')

describe('the patches of LevelDB', () => {
  for (const [program, ...args] of [
    ['git', 'apply'],
    ['patch', '-p1', '--fuzz=0', '--no-backup-if-mismatch', '-i'],
  ])
    it(`give the same source with "${program} ${args[0]}" as in the build`, () =>
      withTempDirectory(async (directory) => {
        const { copyPatched } = await import(packageFileUrl('native/compile.mjs').href)
        await copyPatched(original, join(directory, 'build'))
        const cwd = join(directory, 'tool')
        for (const name of ['binding.cc', 'deps']) await cp(join(original, name), join(cwd, name), { recursive: true })
        // Below the root of another repository, git would skip every file.
        const env = { ...process.env, GIT_CEILING_DIRECTORIES: directory }
        for (const name of (await readdir(patches)).sort())
          await run(program!, [...args, join(patches, name)], { cwd, env })
        const differences = await run('diff', ['-r', 'build', 'tool'], { cwd: directory }).catch((error) => error)
        expect(differences.stdout + differences.stderr).to.equal('')
      }))
})

describe('the build of LevelDB', () => {
  before(function () {
    requireOwnBuild(this)
  })

  /** Runs a test on a copy of the scripts and the binary. Its `build` has no compiler, and resolves to its warnings. */
  const withCopy = (test: (patch: string, build: () => Promise<string>) => Promise<void>) =>
    withTempDirectory(async (copy) => {
      for (const path of ['native', 'dist/native', 'scripts/native.mjs', 'scripts/binary-requirements.mjs'])
        await cp(join(root, path), join(copy, path), { recursive: true })
      await symlink(join(root, 'node_modules'), join(copy, 'node_modules'), 'junction')
      const env = { ...process.env, CXX: join(copy, 'missing') }
      const build = async () => (await run(process.execPath, [join(copy, 'scripts/native.mjs')], { env })).stderr
      await test(join(copy, 'native/patches/01-checksums.patch'), build)
    })

  it('is out of date when a patch has changed', () =>
    withCopy(async (patch, build) => {
      expect(await build()).to.equal('')
      await appendFile(patch, '\n')
      expect(await build()).to.include('was not found')
    }))

  const mistakes: [mistake: string, find: string | RegExp, replacement: string, problem: string][] = [
    [
      'has a line of context that the source lacks',
      'Check the crc',
      'Check the CRC',
      'table/format.cc lacks the lines',
    ],
    ['has a hunk with more lines than it states', '+  {\n', '+  {\n+\n', 'line'],
    ['has lost its diff', /diff --git.*/s, '', 'changes'],
  ]
  for (const [mistake, find, replacement, problem] of mistakes)
    it(`fails, and names the patch, if one ${mistake}`, () =>
      withCopy(async (patch, build) => {
        await writeFile(patch, (await readFile(patch, 'utf8')).replace(find, replacement))
        expect(await failureOf(build()))
          .to.have.property('stderr')
          .that.matches(RegExp(`01-checksums.patch does not apply.*${problem}`))
      }))
})

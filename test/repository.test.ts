/** Checks what the files of the repository refer to. Files that are not committed yet are included. */
import { execFileSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { read, root } from './docs/support/pages.js'
import { notRun } from './support/not-run.js'
import { releaseCommits } from './support/released-build.js'

describe('the repository', () => {
  let paths: string[]

  before(function () {
    if (!existsSync(join(root, '.git'))) notRun(this, 'this is not a git checkout')
    const args = ['ls-files', '--cached', '--others', '--exclude-standard', '-z']
    const listed = execFileSync('git', args, { cwd: root, encoding: 'utf8' }).split('\0')
    paths = listed.filter((path) => path !== '' && existsSync(join(root, path)))
  })

  const sourcesWith = (pattern: RegExp) => paths.filter((path) => /\.m?[jt]s$/.test(path) && pattern.test(read(path)))

  /** The Markdown files that a text names and the repository lacks. A name may be the end of a path. */
  function unknownPages(text: string): string[] {
    const named = text.replace(/(?:https?:\/|node_modules)\/\S+/g, '').match(/(?<![\w./-])[\w./-]*\w\.md\b/g) ?? []
    return named.filter((name) => !paths.some((path) => `/${path}`.endsWith(name.replace(/^(?:\.*\/)*/, '/'))))
  }

  it('cites no document outside itself in a comment or a page', () => {
    const commentsOf = (text: string) => text.match(/^ *(?:\/?\*|# |\/\/).*/gm)?.join('\n') ?? ''
    const cited = paths
      .filter((path) => !path.startsWith('test/fixtures/'))
      .flatMap((path) => {
        const prose = path.endsWith('.md') ? read(path) : commentsOf(read(path))
        return unknownPages(prose).map((name) => `${path}: ${name}`)
      })
    expect(cited).to.deep.equal([])
    const sample = '../locks.md, ../notes/locks.md, https://example.com/a.md and gone.md'
    expect(unknownPages(sample)).to.deep.equal(['../notes/locks.md', 'gone.md'])
  })

  it('has no script that imports a benchmark, because the benchmarks import from the scripts', () => {
    const importers = sourcesWith(/(?:from |import[ (])'(?:\.\.\/)+(?:dist\/)?bench\//)
    expect(importers).to.include('test/bench/ycsb.test.ts')
    expect(importers.filter((path) => path.startsWith('scripts/'))).to.deep.equal([])
  })

  it('names the commits of the releases in one source file', () => {
    const anyCommit = new RegExp(Object.values(releaseCommits).join('|'))
    expect(sourcesWith(anyCommit), 'use `releaseCommits`').to.deep.equal(['test/support/released-build.ts'])
  })
})

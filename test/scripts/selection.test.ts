/** Tests which files `npm test -- --changed` and the parts of `npm run release:check` select. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { buildSync } from 'esbuild'
import { codeBlocksOf } from '../docs/support/code-blocks.js'
import { pages, read, root } from '../docs/support/pages.js'

interface Selection {
  readonly file: string
  readonly grep?: string
}

/** The scripts are plain JavaScript, which the build does not copy. */
const load = (name: string) => import(new URL(`../../../scripts/${name}.mjs`, import.meta.url).href)
const { changedPaths, selectByChanges } = await load('test-changes')
const { selectPart, testParts } = await load('test-parts')
const { selectChecks, suiteOf } = await load('test-suites')

const sources = readdirSync(join(root, 'test'), { recursive: true, encoding: 'utf8' })
  .map((name) => `test/${name.replaceAll('\\', '/')}`)
  .filter((path) => path.endsWith('.ts'))
const files = sources.filter((path) => path.endsWith('.test.ts'))

describe('npm run check', () => {
  it('runs every test that is marked for it, and starts no file without one', () => {
    const marked = files.filter((file) => /\bit\(.*\[check\]/.test(read(file)))
    const selections: Selection[] = selectChecks(files)
    const partial = selections.filter(({ grep }) => grep !== undefined && new RegExp(grep).test('a test [check]'))
    expect(partial.map(({ file }) => file)).to.have.members(marked).and.not.be.empty
  })
})

describe('npm test -- --changed', () => {
  // The recorded costs decide which files are slow, so the rules are tested as if all were.
  const slow = files
  const select = (...paths: string[]): Selection[] => selectByChanges(slow, paths)
  const namesFor = (...paths: string[]) => select(...paths).map(({ file }) => file.replace(/^test\/|\.test\.ts$/g, ''))

  it('selects no slow file if nothing has changed', () => {
    expect(select()).to.deep.equal([])
  })

  it('selects every slow file for a path that no rule lists', () => {
    for (const path of ['src/base/errors.ts', 'package.json', 'test/support/seed.ts', 'src/raft-2/a.ts', 'new.txt'])
      expect(select('README.md', path), path).to.deep.equal(slow.map((file) => ({ file })))
  })

  it("selects a layer's own tests, the simulators, the torture and the package for a change to any layer", () => {
    for (const layer of readdirSync(join(root, 'src'))) {
      const expected = new RegExp(`^test/(?:${layer}/|sim/|processes/torture|package/|compatibility/api)`)
      const selected = select(`src/${layer}/a.ts`).map(({ file }) => file)
      expect(selected, layer).to.include.members(slow.filter((file) => expected.test(file)))
    }
  })

  it('selects the upgrade from the last release for a change to any layer', () => {
    const upgrade = 'test/integration/cluster/upgrade-from-last-release.test.ts'
    expect(read(upgrade)).to.include('releaseCommits[lastRelease]')
    for (const layer of readdirSync(join(root, 'src')))
      expect(select(`src/${layer}/a.ts`), layer).to.deep.include({ file: upgrade })
  })

  for (const [path, selected, omitted] of [
    ['src/raft/log.ts', 'labs/5-shards', 'mapreduce/faults'],
    ['src/mapreduce/coordinator/a.ts', 'mapreduce/faults', 'spark/recipes'],
    ['src/mapreduce/shuffle/a.ts', 'spark/recipes', 'labs/5-shards'],
    ['src/command/jobs/a.ts', 'mapreduce/faults', 'status/page'],
    ['src/command/backup.ts', 'command/backup', 'mapreduce/faults'],
    ['docs/reference/options.md', 'docs/tsdoc-examples', 'processes/torture'],
    ['test/compatibility/exceptions.ts', 'compatibility/manual', 'docs/run-examples'],
  ] as const)
    it(`selects ${selected} but not ${omitted} for ${path}`, () => {
      expect(namesFor(path)).to.include(selected).and.not.include(omitted)
      expect(namesFor(path, `test/${omitted}.test.ts`)).to.have.members([...namesFor(path), omitted])
    })

  it('selects only the blocks of the changed pages, unless the reference has changed', () => {
    const [manual, ...others] = select('docs/coordination/locks.md', 'README.md').toSorted((a, b) =>
      a.file.localeCompare(b.file),
    )
    const matching = pages.filter((page) => new RegExp(manual!.grep!).test(`running the examples ${page}`))
    expect(matching).to.have.members(['docs/coordination/locks.md', 'README.md'])
    expect(others).to.deep.equal([{ file: 'test/docs/run-examples.test.ts', grep: manual!.grep }])
    expect(manual!.file).to.equal('test/compatibility/manual.test.ts')
    expect(select('docs/coordination/locks.md', 'docs/reference/options.md')).to.deep.include({ file: manual!.file })
  })

  it('finds committed, renamed, edited and new files, but not the later changes of the base', () => {
    const cwd = mkdtempSync(join(tmpdir(), 'quorate-changes-'))
    const settings = ['user.name=test', 'user.email=test@example.invalid', 'commit.gpgsign=false']
    const git = (...args: string[]) => execFileSync('git', [...settings.flatMap((s) => ['-c', s]), ...args], { cwd })
    const commit = (...names: string[]) => {
      for (const name of names) writeFileSync(join(cwd, name), name)
      git('add', '.')
      git('commit', '-m', 'Change files')
    }
    try {
      git('init', '-b', 'main')
      commit('old', 'edited', 'unchanged')
      commit('later')
      git('checkout', '-q', '-b', 'work', 'main~')
      git('mv', 'old', 'renamed')
      commit('committed')
      for (const name of ['edited', 'new 文']) writeFileSync(join(cwd, name), 'text')
      expect(changedPaths('main', cwd)).to.have.members(['old', 'renamed', 'committed', 'edited', 'new 文'])
      expect(() => changedPaths('missing', cwd)).to.throw(/"missing".*--changed=COMMIT/s)
    } finally {
      rmSync(cwd, { recursive: true, force: true })
    }
  })
})

describe('the parts of the release check', () => {
  const selections: Selection[] = testParts.flatMap((part: string) => selectPart(files, part))
  const timesSelected = (file: string, title: string) =>
    selections.filter((selection) => selection.file === file && new RegExp(selection.grep ?? '').test(title)).length
  /** These files define or test the switch between the suites. */
  const isExempt = (path: string) => /^test\/(?:scripts\/|support\/(?:thorough|thread-mode|root-hooks)\.ts)/.test(path)
  const sourcesWith = (pattern: RegExp) => sources.filter((path) => !isExempt(path) && pattern.test(read(path)))
  let importers: Map<string, string[]>

  // The script finds imports with a regular expression, so this test asks a real parser.
  before(() => {
    const { inputs } = buildSync({
      stdin: { contents: files.map((file) => `import './${file}'`).join('\n'), resolveDir: root },
      absWorkingDir: root,
      bundle: true,
      external: ['./src/*'],
      packages: 'external',
      format: 'esm',
      logLevel: 'silent',
      metafile: true,
      write: false,
    }).metafile
    importers = new Map()
    for (const [importer, { imports }] of Object.entries(inputs))
      for (const { path } of imports) importers.set(path, [...(importers.get(path) ?? []), importer])
  })

  /** The test files that contain a pattern, themselves or in a helper. */
  function filesUsing(pattern: RegExp): string[] {
    const paths = new Set(sourcesWith(pattern))
    for (const path of paths) for (const importer of importers.get(path) ?? []) paths.add(importer)
    expect(paths.size, `files with ${pattern}`).to.be.above(0)
    return files.filter((file) => paths.has(file))
  }

  it('run every thorough file, larger campaign and thread variant once', () => {
    const variants = [
      ...files.filter((file) => suiteOf(file) === 'thorough'),
      ...filesUsing(/\bsized[(<]/),
      ...filesUsing(/\busualThreadMode\b/),
    ]
    expect(variants.filter((file) => timesSelected(file, 'a test') !== 1)).to.deep.equal([])
  })

  it('run every marked test once', () => {
    const marked = filesUsing(/\bthorough(?:It)?\(/)
    expect(marked.filter((file) => timesSelected(file, 'a test [thorough]') !== 1)).to.deep.equal([])
  })

  it('run every block of the manual that needs an environment once', () => {
    for (const page of pages)
      for (const { needs, line } of codeBlocksOf(read(page)).filter(({ needs }) => needs !== undefined)) {
        const title = `the blocks of the manual with needs=${needs} ${page}:${line}`
        expect(timesSelected('test/docs/environments.test.ts', title), title).to.equal(1)
      }
  })

  it('leave out the files without a variant, and the unmarked tests of the others', () => {
    for (const name of ['raft/log', 'spark/recipes', 'integration/cluster/upgrade'])
      expect(timesSelected(`test/${name}.test.ts`, 'a test'), name).to.equal(0)
  })

  it('cannot miss a variant, because no test reads the switch itself', () => {
    expect(sourcesWith(/\bisThorough\b|env\W+THOROUGH/), 'use `thorough` or `sized` instead').to.deep.equal([])
  })
})

/** Tests that a pattern lists the files that bash lists, and that what cannot be read is an error with its cause. */
import { chmod, mkdir, mkdtemp, realpath, rm, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { expect } from 'chai'
import { listFiles } from '../../../src/mapreduce/plan/file-sources.js'
import { FilesSplit } from '../../../src/mapreduce/plan/split-files.js'

const { signal } = new AbortController()
const days = Array.from({ length: 12 }, (_, day) => `days/${day + 1}`)
const odd = ['!a', '+a', '@a', 'a (1)', 'a 1', 'a*', 'a\\b', 'ab', 'b', '😀'].map((name) => `odd/${name}`)
const tree = ['tree/a.b/x', 'tree/a/b/x', 'tree/a/x', 'tree/x']
const files = [
  ...days,
  ...odd,
  ...tree,
  ...['days/01', 'days/02', 'tree/.hidden/x', 'tree/_temporary/x', 'tree/a/_SUCCESS', 'Photos [2024]/x', 'linked/a/x'],
]

describe('patterns of files', () => {
  let root: string
  before(async () => {
    root = await realpath(await mkdtemp(join(tmpdir(), 'quorate-patterns-')))
    await chmod(root, 0o755)
    for (const file of files) {
      await mkdir(dirname(join(root, file)), { recursive: true })
      await writeFile(join(root, file), 'x')
    }
    for (const [link, target] of Object.entries({ latest: 'a', self: '.', other: '../tree/a' }))
      await symlink(target, join(root, 'linked', link))
  })
  after(() => rm(root, { recursive: true }))

  const states = (pattern: string) => listFiles([`${root}/${pattern}`], undefined, undefined, signal)
  const list = async (pattern: string) => (await states(pattern)).map(({ path }) => path.slice(root.length + 1))
  const failure = (work: Promise<unknown>) =>
    work.then(
      () => 'no error',
      ({ code, message }) => `${code}: ${message.replaceAll(`${root}/`, '')}`,
    )

  const matches: Record<string, readonly string[]> = {
    'days/{1..12}': days.toSorted(),
    'days/{01..02}': ['days/01', 'days/02'],
    'days/{12..2..5}': ['days/12', 'days/2', 'days/7'],
    'days/{1{0,2},{3..4}}': ['days/10', 'days/12', 'days/3', 'days/4'],
    'days/{11..40}*': ['days/11', 'days/12'],
    'days/{1?,*2}': ['days/02', 'days/10', 'days/11', 'days/12', 'days/2'],
    'days/[!2-9]': ['days/1'],
    'odd/a?[[:digit:]]': ['odd/a 1'],
    'odd/?': ['odd/b', 'odd/😀'],
    'odd/😀*': ['odd/😀'],
    'odd/* (1)': ['odd/a (1)'],
    'odd/!*': ['odd/!a'],
    'odd/[+@]a': ['odd/+a', 'odd/@a'],
    'odd/a\\*': ['odd/a*'],
    'odd/a\\\\*': ['odd/a\\b'],
    'odd/@(ab|b)': ['odd/ab', 'odd/b'],
    'odd/a(b| 1)*': ['odd/a 1', 'odd/ab'],
    'odd/*(ab|b)': ['odd/ab', 'odd/b'],
    'days/?(0|1)(1|2)': ['days/01', 'days/02', 'days/1', 'days/11', 'days/12', 'days/2'],
    'tree/**': tree,
    'tree/**/x': tree,
    'tree/**/*': tree,
    'tree/**/[abx]*': tree,
    'linked/**': ['linked/a/x', 'linked/other/b/x', 'linked/other/x'],
    'tree/*': tree,
    'tree/*/': ['tree/a.b/x', 'tree/a/b/x', 'tree/a/x'],
    'tree/*/x': ['tree/a.b/x', 'tree/a/x'],
    'tree/*/../x': ['tree/x'],
    'tree/.h*/x': ['tree/.hidden/x'],
    'tree/{_temporary,a}/x': ['tree/_temporary/x', 'tree/a/x'],
    'Photos [2024]/*': ['Photos [2024]/x'],
    'linked/*': ['linked/a/x', 'linked/other/b/x', 'linked/other/x'],
    'linked/**/x': ['linked/a/x', 'linked/latest/x', 'linked/other/x'],
    'linked/other/../?': ['tree/a/b/x', 'tree/a/x', 'tree/x'],
  }
  for (const [pattern, expected] of Object.entries(matches))
    it(`expands ${pattern}`, async () => expect(await list(pattern)).to.deep.equal(expected))

  it('rejects a pattern that matches nothing, names something that is missing, or is too large', async () => {
    expect(await failure(list('days/*.log'))).to.equal('INPUT_UNREADABLE: No file matches days/*.log')
    expect(await failure(list('days/{1..13}'))).to.match(/^INPUT_UNREADABLE: .* names days\/13, which does not exist/)
    expect(await failure(list('{days,dyas}/*'))).to.include('names dyas/, which does not exist')
    expect(await failure(list('days/{1..9999999999}'))).to.include('more than 100000 alternatives')
  })

  it('reports a broken link, and a name that is not UTF-8', async () => {
    await mkdir(join(root, 'broken'))
    await symlink('nowhere', join(root, 'broken/link'))
    expect(await failure(list('broken/*'))).to.match(/^INPUT_UNREADABLE: The input broken\/link .*ENOENT/)
    await mkdir(Buffer.concat([Buffer.from(`${root}/broken/caf`), Buffer.of(0xe9)]))
    for (const pattern of ['broken', 'broken/c*', 'broken/c*/x', 'broken/c*/*'])
      expect(await failure(list(pattern)), pattern).to.match(/^INPUT_UNREADABLE: .*not valid UTF-8/)
  })

  it('distinguishes a directory or file without permission from a missing file', async () => {
    await mkdir(join(root, 'private/closed'), { recursive: true })
    await writeFile(join(root, 'private/x'), 'x', { mode: 0 })
    const split = new FilesSplit((await states('private/x')).map((file) => ({ file, start: 0, length: 1 })))
    await chmod(join(root, 'private/closed'), 0)
    // The superuser may read everything.
    const isRoot = process.geteuid?.() === 0
    if (isRoot) process.seteuid!(65_534)
    try {
      for (const pattern of ['private/**/x', 'private/*/x', 'private/*/*', 'private/closed/*'])
        expect(await failure(list(pattern)), pattern).to.match(/^INPUT_UNREADABLE: The input private\/closed.*EACCES/)
      expect(await failure(split.read(0, split.length))).to.match(/^INPUT_UNREADABLE: The input private\/x .*EACCES/)
    } finally {
      if (isRoot) process.seteuid!(0)
      await chmod(join(root, 'private/closed'), 0o700)
    }
    await rm(join(root, 'private/x'))
    expect(await failure(split.read(0, split.length))).to.match(/^INPUT_CHANGED/)
  })
})

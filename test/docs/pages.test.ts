/**
 * The pages of the documentation: links lead somewhere, files and commands that are named exist, figures agree.
 * Each check takes the text of a page, so that it is itself tried on a page that is wrong.
 */
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const read = (path: string): string => readFileSync(join(root, path), 'utf8')
const docs = readdirSync(join(root, 'docs')).map((name) => `docs/${name}`)
const pages = ['README.md', 'CHANGELOG.md', 'bench/README.md', ...docs]
const folders = ['src', 'sim', 'test', 'scripts', 'bench', 'examples', 'docs']
const maxColumns = 120

/** All that is in a folder of the project, and itself, each with a slash in front. */
function pathsIn(folder: string): string[] {
  const names = readdirSync(join(root, folder), { recursive: true, encoding: 'utf8' })
  return [`/${folder}`, ...names.map((name) => `/${folder}/${name.replaceAll('\\', '/')}`)]
}

const paths = folders.flatMap(pathsIn)

const withoutBlocks = (text: string): string => text.replace(/^```[\s\S]*?^```/gm, '')

/** The anchors that GitHub gives to headings. */
function anchorsOf(text: string): string[] {
  return [...withoutBlocks(text).matchAll(/^#+ (.*)$/gm)].map(([, heading]) =>
    heading!
      .toLowerCase()
      .replace(/[^\p{L}\p{N} _-]/gu, '')
      .replaceAll(' ', '-'),
  )
}

function brokenLinks(page: string, text: string): string[] {
  const targets = [...withoutBlocks(text).matchAll(/\]\(([^)\s]+)\)/g)].map(([, target]) => target!)
  return targets.filter((target) => {
    if (/^https?:/.test(target)) return false
    const [path, anchor] = target.split('#') as [string, string?]
    const other = join(dirname(page), path)
    if (path !== '' && !existsSync(join(root, other))) return true
    return anchor !== undefined && !anchorsOf(path === '' ? text : read(other)).includes(anchor)
  })
}

/** Of what stands in code: paths from the root, and sources by the end of their path, such as `raft/leader/reads.ts`. */
function missingFiles(text: string): string[] {
  const code = [...text.matchAll(/^```[\s\S]*?^```|`[^`\n]+`/gm)].map(([piece]) => piece).join('\n')
  const named = code.match(/(?<![\w./-])(?:[\w.-]+\/)*[\w.-]+(?![\w/])/g) ?? []
  return named.filter((name) => {
    const source = name.replace(/^dist\/(.*)\.js$/, '$1.ts').replace(/\/[A-Z]+$/, '')
    if (!source.endsWith('.ts') && !folders.some((folder) => source.startsWith(`${folder}/`))) return false
    return !paths.some((path) => path.endsWith(`/${source}`))
  })
}

function missingScripts(text: string): string[] {
  const { scripts } = JSON.parse(read('package.json')) as { scripts: Record<string, string> }
  const named = [...text.matchAll(/npm run (?:--silent )?([\w:]+)/g)].map(([, name]) => name!)
  return named.filter((name) => !(name in scripts))
}

/** Tables have a line for each row, however long. */
function wideLines(text: string): string[] {
  return text.split('\n').filter((line) => line.length > maxColumns && !line.startsWith('|'))
}

/** What the check finds in all pages, with the page's name. */
function findings(check: (text: string, page: string) => string[]): string[] {
  return pages.flatMap((page) => check(read(page), page).map((finding) => `${page}: ${finding}`))
}

describe('the documentation', () => {
  it('has links that lead somewhere', () => {
    expect(findings((text, page) => brokenLinks(page, text))).to.deep.equal([])
    const wrong = '# One two\n[a](#one-two) [b](#three) [c](gone.md) [d](errors.md#gone) [e](errors.md#store)'
    expect(brokenLinks('docs/new.md', wrong)).to.deep.equal(['#three', 'gone.md', 'errors.md#gone'])
  })

  it('names files that exist', () => {
    expect(findings(missingFiles)).to.deep.equal([])
    const wrong =
      '`src/raft`, `src/gone`, `raft/leader/reads.ts`, `gone.ts`, `npm test -- test/gone.test.ts`, `dist/test/gone.js`'
    expect(missingFiles(wrong)).to.deep.equal(['src/gone', 'gone.ts', 'test/gone.test.ts', 'dist/test/gone.js'])
  })

  it('names scripts that exist', () => {
    expect(findings(missingScripts)).to.deep.equal([])
    expect(missingScripts('`npm run build`, `npm run gone`')).to.deep.equal(['gone'])
  })

  it(`has lines of ${maxColumns} columns at most, tables apart`, () => {
    expect(findings(wideLines)).to.deep.equal([])
    expect(wideLines(`| ${'a'.repeat(maxColumns)} |\n${'b'.repeat(maxColumns + 1)}`)).to.have.length(1)
  })

  it('is listed in the README, page by page', () => {
    const readme = read('README.md')
    expect(pages.filter((page) => page !== 'README.md' && !readme.includes(`](${page})`))).to.deep.equal([])
  })

  it('has the figures of the benchmark in the README', () => {
    const benchmark = read('bench/README.md')
    for (const operation of ['put', 'get']) {
      const rates = ['quorate-embedded', 'quorate', 'etcd'].map((system) => {
        const row = new RegExp(`^${system} +${operation} +64 +(\\d+) `, 'm').exec(benchmark)
        return `${(Math.round(Number(row?.[1]) / 100) * 100).toLocaleString('en')}/s`
      })
      expect(read('README.md')).to.match(new RegExp(`^\\| .*${operation}s \\| ${rates.join(' \\| ')} \\|$`, 'm'))
    }
  })
})

/**
 * Checks the documentation pages, including those in subdirectories: links resolve, the files and commands that they
 * name exist, every page is listed, and figures agree. Each check takes the text of a page, so that the check itself
 * can be tested on a faulty page.
 */
import { existsSync, readdirSync } from 'node:fs'
import { dirname, join, posix } from 'node:path'
import { expect } from 'chai'
import { headlineFiles } from '../../bench/ycsb/headline.js'
import { allPages, linkTargets, pages, read, root, withoutBlocks } from './support/pages.js'

const directories = ['src', 'sim', 'test', 'scripts', 'bench', 'examples', 'docs']
const maxColumns = 120
const maxWords = 2500
const maxChangelogWords = 2000

const wordsOf = (text: string) => text.match(/\S+/g)!.length

/** Returns the paths of a project directory and of everything in it, each with a leading slash. */
function pathsIn(directory: string): string[] {
  const names = readdirSync(join(root, directory), { recursive: true, encoding: 'utf8' })
  return [`/${directory}`, ...names.map((name) => `/${directory}/${name.replaceAll('\\', '/')}`)]
}

const paths = directories.flatMap(pathsIn)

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
  return linkTargets(text).filter((target) => {
    if (/^https?:/.test(target)) return false
    const [path, anchor] = target.split('#') as [string, string?]
    const other = join(dirname(page), path)
    if (path !== '' && !existsSync(join(root, other))) return true
    return anchor !== undefined && !anchorsOf(path === '' ? text : read(other)).includes(anchor)
  })
}

/** Checks the paths in code spans and blocks. A source file may be named by a suffix, such as `leader/reads.ts`. */
function missingFiles(text: string): string[] {
  const code = [...text.matchAll(/^```[\s\S]*?^```|`[^`\n]+`/gm)].map(([piece]) => piece).join('\n')
  const named = code.match(/(?<![\w./-])(?:[\w.-]+\/)*[\w.-]+(?![\w/])/g) ?? []
  return named.filter((name) => {
    const source = name.replace(/^dist\/(.*)\.js$/, '$1.ts').replace(/\/[A-Z]+$/, '')
    if (!source.endsWith('.ts') && !directories.some((directory) => source.startsWith(`${directory}/`))) return false
    return !paths.some((path) => path.endsWith(`/${source}`))
  })
}

function missingScripts(text: string): string[] {
  const { scripts } = JSON.parse(read('package.json')) as { scripts: Record<string, string> }
  const named = [...text.matchAll(/npm run (?:--silent )?([\w:]+)/g)].map(([, name]) => name!)
  return named.filter((name) => !(name in scripts))
}

/** Table rows are exempt, because a row cannot be wrapped. */
function wideLines(text: string): string[] {
  return text.split('\n').filter((line) => line.length > maxColumns && !line.startsWith('|'))
}

/** Runs a check on each page, and prefixes each finding with the page's name. */
function findings(check: (text: string, page: string) => string[], checked = allPages): string[] {
  return checked.flatMap((page) => check(read(page), page).map((finding) => `${page}: ${finding}`))
}

describe('the documentation', () => {
  it('has no broken links', () => {
    expect(findings((text, page) => brokenLinks(page, text))).to.deep.equal([])
    const wrong = '# One two\n[a](#one-two) [b](#three) [c](gone.md) [d](errors.md#gone) [e](errors.md#store)'
    expect(brokenLinks('docs/new.md', wrong)).to.deep.equal(['#three', 'gone.md', 'errors.md#gone'])
  })

  it('names files that exist', () => {
    expect(findings(missingFiles, pages)).to.deep.equal([])
    const wrong =
      '`src/raft`, `src/gone`, `raft/leader/reads.ts`, `gone.ts`, `npm test -- test/gone.test.ts`, `dist/test/gone.js`'
    expect(missingFiles(wrong)).to.deep.equal(['src/gone', 'gone.ts', 'test/gone.test.ts', 'dist/test/gone.js'])
  })

  it('names scripts that exist', () => {
    expect(findings(missingScripts)).to.deep.equal([])
    expect(missingScripts('`npm run build`, `npm run gone`')).to.deep.equal(['gone'])
  })

  it(`has lines of at most ${maxColumns} columns, except in tables and generated pages`, () => {
    const written = pages.filter((page) => !page.startsWith('docs/reference/'))
    expect(findings(wideLines, written)).to.deep.equal([])
    expect(wideLines(`| ${'a'.repeat(maxColumns)} |\n${'b'.repeat(maxColumns + 1)}`)).to.have.length(1)
  })

  it(`has pages of at most ${maxWords} words`, () => {
    // These pages are searched, and not read from top to bottom.
    const written = pages.filter((page) => !/^(?:docs\/(?:reference|errors|troubleshooting)|CHANGELOG)/.test(page))
    expect(written.filter((page) => wordsOf(read(page)) > maxWords)).to.deep.equal([])
  })

  it("begins this version's changelog with what a program must change, and keeps all but the steps short", () => {
    const { version } = JSON.parse(read('package.json'))
    const sections = read('CHANGELOG.md').split(/^## /m)
    const parts = sections.find((section) => section.startsWith(`${version}\n`))!.split(/^### /m)
    expect(parts[1]).to.match(/^What a program must change\n/)
    // The lists of steps must be complete, so they have no limit.
    const others = parts.filter((part) => !/^What a (?:program|deployment) must change\n/.test(part))
    expect(wordsOf(others.join(''))).to.be.at.most(maxChangelogWords)
  })

  it('mentions earlier releases in no guide or reference page, except those about upgrading', () => {
    const releasesIn = (text: string) => text.match(/(?<![\d.])0\.[1-3]\.0(?!\.?\d)/g) ?? []
    const others = allPages.filter((page) => !/^(?:bench|docs\/internals|CHANGELOG)|upgrading|migration/.test(page))
    expect(findings(releasesIn, others)).to.deep.equal([])
    expect(releasesIn('10.0.1.0, 0.4.0 and 0.3.0.')).to.deep.equal(['0.3.0'])
  })

  it('is listed in the index, page by page', () => {
    // The pages for contributors have an index of their own.
    const listed = ['docs/README.md', 'docs/internals/README.md'].flatMap((index) => {
      const firstCells = read(index).match(/^\| [^|]*/gm) ?? []
      return linkTargets(firstCells.join('\n')).map((target) => posix.join(posix.dirname(index), target))
    })
    expect(pages.filter((page) => !/^(?:docs\/)?README/.test(page) && !listed.includes(page))).to.deep.equal([])
  })

  it('has the tables and the chart that `npm run docs` generates from the saved benchmark results', () => {
    for (const [path, text] of Object.entries(headlineFiles())) expect(read(path), path).to.equal(text)
  })
})

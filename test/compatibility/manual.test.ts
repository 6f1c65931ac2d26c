/**
 * Compiles and runs the examples of the last release's manual on the current build.
 *
 * Invariant: an example is left out only if test/docs runs the same code, with the same setup and expected output.
 */
import { rmSync } from 'node:fs'
import { basename } from 'node:path'
import { expect } from 'chai'
import { codeBlocksOf } from '../docs/support/code-blocks.js'
import { diagnostics, modulesOf } from '../docs/support/compile-pages.js'
import { guides, pages, read } from '../docs/support/pages.js'
import { createReaderProject } from '../docs/support/reader-project.js'
import { runPage, setupFileOf, setupOf } from '../docs/support/run-page.js'
import { compile } from '../docs/tsdoc/compile.js'
import { examplesIn, sourceExamples } from '../docs/tsdoc/extract.js'
import { run } from '../docs/tsdoc/run.js'
import { notRun } from '../support/not-run.js'
import { lastRelease } from '../support/released-build.js'
import { exampleExceptions } from './exceptions.js'
import { amended, checkWith, commit, isAvailable, programOf, releasedTexts } from './support/released-manual.js'

const pagePaths = ['README.md', 'CHANGELOG.md', 'bench/*.md', 'docs/*.md', 'examples/*.md', ':!docs/reference/api']

/** Finds a released page, which may have moved into a directory of guides. */
const currentPathOf = (page: string) =>
  pages.includes(page) ? page : guides.find((guide) => basename(guide) === basename(page))

async function inProject(work: (project: string) => Promise<void>): Promise<void> {
  const project = createReaderProject()
  await work(project).finally(() => rmSync(project, { recursive: true, force: true }))
}

describe(`the manual of ${lastRelease}`, function () {
  this.timeout(600_000)
  const setups = releasedTexts('.', 'test/docs/setups')
  const sources = releasedTexts('@example', 'src/*.ts')
  const releasedSetupOf = (page: string) => setups.get(setupFileOf(page)) ?? ''
  const changedPages = new Map(
    [...releasedTexts('^ *```(js|ts|sh)$', ...pagePaths)].filter(([page, text]) => {
      const path = currentPathOf(page)
      return path === undefined || programOf(text) !== programOf(read(path)) || releasedSetupOf(page) !== setupOf(path)
    }),
  )

  before(function () {
    if (!isAvailable) notRun(this, `git does not find commit ${commit}`)
  })

  for (const [page, original] of changedPages)
    it(currentPathOf(page) ?? page, () =>
      checkWith(
        exampleExceptions.filter(({ file }) => file === page),
        async (exceptions) => {
          const text = amended(page, original, exceptions)
          expect(diagnostics(modulesOf([[page, codeBlocksOf(text)]]))).to.deep.equal([])
          await inProject((project) => runPage(project, page, text, releasedSetupOf(page)))
        },
      ),
    )

  it('the API reference', () =>
    checkWith(
      exampleExceptions.filter(({ file }) => sources.has(file)),
      (exceptions) =>
        inProject(async (project) => {
          const current = new Set(sourceExamples().map(({ code }) => code))
          const examples = [...sources].flatMap(([file, text]) => examplesIn(file, amended(file, text, exceptions)))
          // All are compiled, because one example may import another.
          const { modules, problems } = await compile(project, examples)
          expect(problems).to.deep.equal([])
          expect(
            await run(
              project,
              modules.filter(({ code }) => !current.has(code)),
            ),
          ).to.deep.equal([])
        }),
    ))

  it('has exceptions only for the files that are checked', () => {
    expect(exampleExceptions.filter(({ file }) => !changedPages.has(file) && !sources.has(file))).to.deep.equal([])
  })
})

describe('the check of a released page', () => {
  it('ignores changes to prose, but not to code, output or saved files', () => {
    const page = 'Prose\n```sh\necho one\n```\n```text output\ntwo\n```\n```text\n# input.csv\nthree\n```\n'
    const matters = (word: string) => programOf(page.replace(word, 'other\nwords')) !== programOf(page)
    expect(['Prose', 'one', 'two', 'three'].filter(matters)).to.deep.equal(['one', 'two', 'three'])
  })

  it('fails for a missing exception and for an unnecessary one', async () => {
    const outcomeOf = (...words: string[]) =>
      checkWith(
        words.map((replace) => ({ file: 'a.md', replace, with: '', reason: '' })),
        async (exceptions) => {
          if (amended('a.md', 'good bad', exceptions).includes('bad')) throw new Error('failed')
        },
      ).then(
        () => 'passed',
        (error: Error) => error.message,
      )
    expect(await outcomeOf()).to.equal('failed')
    expect(await outcomeOf('bad')).to.equal('passed')
    expect(await outcomeOf('bad', 'good')).to.equal('a.md does not need the exception for "good"')
  })
})

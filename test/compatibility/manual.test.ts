/**
 * Compiles and runs the examples of the last release's manual on the current build.
 *
 * Invariant: an example is left out only if test/docs runs the same code, with the same setup and expected output.
 */
import { rmSync } from 'node:fs'
import { expect } from 'chai'
import { codeBlocksOf } from '../docs/support/code-blocks.js'
import { diagnostics, modulesOf } from '../docs/support/compile-pages.js'
import { pages, read } from '../docs/support/pages.js'
import { createReaderProject } from '../docs/support/reader-project.js'
import { setupFileOf, setupOf, usePageRunner } from '../docs/support/run-page.js'
import { compile } from '../docs/tsdoc/compile.js'
import { type Example, examplesIn, sourceExamples } from '../docs/tsdoc/extract.js'
import { run } from '../docs/tsdoc/run.js'
import { notRun } from '../support/not-run.js'
import { allReleases, lastRelease } from '../support/released-build.js'
import { exampleExceptions } from './exceptions.js'
import {
  amended,
  checkWith,
  commit,
  isAvailable,
  programOf,
  releasedTexts,
  withoutUpgradeStep,
} from './support/released-manual.js'

const pagePaths = ['README.md', 'bench/*.md', 'docs/*.md', 'examples/*.md', ':!docs/reference/api', ':!docs/internals']

async function inProject(work: (project: string) => Promise<void>): Promise<void> {
  const project = createReaderProject()
  await work(project).finally(() => rmSync(project, { recursive: true, force: true }))
}

describe(`the manual of ${lastRelease}`, function () {
  this.timeout(600_000)
  const runPage = usePageRunner()
  const setups = releasedTexts('.', 'test/docs/setups')
  const sources = releasedTexts('@example', 'src/*.ts')
  const releasedSetupOf = (page: string) => setups.get(setupFileOf(page)) ?? ''
  const changedPages = new Map(
    [...releasedTexts('^ *```(js|ts|sh)$', ...pagePaths)].filter(([page, text]) => {
      if (!pages.includes(page)) return true
      return programOf(text) !== programOf(read(page)) || releasedSetupOf(page) !== setupOf(page)
    }),
  )

  before(function () {
    if (!isAvailable) notRun(this, `git does not find commit ${commit}`)
  })

  for (const [page, original] of changedPages)
    it(page, () =>
      checkWith(
        exampleExceptions.filter(({ file }) => file === page),
        async (exceptions) => {
          const text = amended(page, original, exceptions)
          expect(diagnostics(modulesOf([[page, codeBlocksOf(text)]]))).to.deep.equal([])
          await runPage(page, text, amended(page, releasedSetupOf(page), exceptions))
        },
      ),
    )

  it('the API reference', () =>
    checkWith(
      exampleExceptions.filter(({ file }) => sources.has(file)),
      async (exceptions) => {
        const current = new Set(sourceExamples().map(({ code }) => code))
        const isChanged = ({ code }: Example) => !current.has(code)
        const examples = [...sources].flatMap(([file, text]) => examplesIn(file, amended(file, text, exceptions)))
        expect(examples).to.not.be.empty
        if (!examples.some(isChanged)) return
        await inProject(async (project) => {
          // All are compiled, because one example may import another.
          const { modules, problems } = await compile(project, examples)
          expect(problems).to.deep.equal([])
          expect(await run(project, modules.filter(isChanged))).to.deep.equal([])
        })
      },
    ))

  it('has exceptions only for the files that are checked', () => {
    expect(exampleExceptions.filter(({ file }) => !changedPages.has(file) && !sources.has(file))).to.deep.equal([])
  })
})

describe('the changelog', () => {
  const changelog = read('CHANGELOG.md')

  it('has an upgrade step for each exception', () => {
    expect(withoutUpgradeStep(exampleExceptions, changelog)).to.deep.equal([])
  })

  it(`names no later release than ${lastRelease}, except in its first section`, () => {
    // The first section may describe the next release, which cannot know its own commit.
    const [, ...released] = changelog.match(/(?<=^## )\S+/gm)!
    expect(allReleases, 'add the release to `releaseCommits`').to.include.members(released)
  })
})

describe('the check of a released page', () => {
  it('accepts an upgrade step only from a section that is newer than the release', () => {
    const changelog = `# Changelog\nIntroduction\n## Unreleased\n- Rename\n  it.\n## ${lastRelease}\n- Remove it.\n`
    const steps = ['Rename it', 'Remove it', 'Introduction', 'Keep it', ' ']
    const exceptions = steps.map((upgradeStep) => ({ file: 'a.md', replace: 'a', with: 'b', upgradeStep }))
    expect(withoutUpgradeStep(exceptions, changelog)).to.deep.equal(exceptions.slice(1))
  })

  it('ignores changes to prose, but not to code, output or saved files', () => {
    const page = 'Prose\n```sh\necho one\n```\n```text output\ntwo\n```\n```text\n# input.csv\nthree\n```\n'
    const matters = (word: string) => programOf(page.replace(word, 'other\nwords')) !== programOf(page)
    expect(['Prose', 'one', 'two', 'three'].filter(matters)).to.deep.equal(['one', 'two', 'three'])
  })

  it('fails for a missing exception and for an unnecessary one', async () => {
    const outcomeOf = (...words: string[]) =>
      checkWith(
        words.map((replace) => ({ file: 'a.md', replace, with: '', upgradeStep: '' })),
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

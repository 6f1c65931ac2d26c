/**
 * Checks the code blocks of every page without running them: scripts compile against the package's types, and shell
 * blocks parse. run-examples.test.ts runs them. `PAGES=docs/coordination/locks.md,README.md` limits the check to those pages.
 */
import { spawnSync } from 'node:child_process'
import { expect } from 'chai'
import { codeBlocksOf, isProgram } from './support/code-blocks.js'
import { diagnostics, modulesOf } from './support/compile-pages.js'
import { pages, read } from './support/pages.js'

describe('the code blocks of the documentation', () => {
  const blocksByPage = () => (process.env.PAGES?.split(',') ?? pages).map((page) => [page, blocksOf(page)] as const)
  const blocksOf = (page: string) => {
    try {
      return codeBlocksOf(read(page))
    } catch (error) {
      throw new Error(`${page}: ${(error as Error).message}`)
    }
  }

  it('compile', () => {
    const modules = modulesOf(blocksByPage())
    // One page registers the types of its jobs, which restricts the names on all pages of this shared program.
    modules.set(
      'jobs.ts',
      "import type { Job } from 'quorate'\n" +
        "declare module 'quorate/mapreduce' { interface RegisteredJobs { daily: Job; sales: Job; totals: Job } }",
    )
    modules.set('wrong.mjs', "import { openNode } from 'quorate'\nawait openNode({ idd: 'a' })\n")
    const found = diagnostics(modules)
    expect(found.filter((diagnostic) => !diagnostic.startsWith('wrong.mjs:2: '))).to.deep.equal([])
    expect(found).to.have.length(1)
  })

  it('have an environment and valid shell syntax if only the thorough suite runs them', () => {
    for (const [page, blocks] of blocksByPage())
      for (const { code, language, line, needs } of blocks.filter(({ needs }) => needs !== undefined)) {
        const input = read(`test/docs/environments/${needs}.sh`) + (language === 'sh' ? code : '')
        expect(spawnSync('bash', ['-n'], { input }).stderr.toString(), `${page}:${line}`).to.equal('')
      }
  })

  it('use each program that they save in a file', () => {
    for (const [page, blocks] of blocksByPage())
      for (const block of blocks.filter((block) => isProgram(block) && block.file !== undefined)) {
        const users = blocks.filter((other) => other !== block && other.code.includes(block.file!))
        expect(users, `${page}: blocks that use ${block.file}`).to.not.have.length(0)
      }
  })

  it('are of a known kind, so that none escapes the tests', () => {
    expect(() => codeBlocksOf('text\n\n```bash\nls\n```\n')).to.throw('Line 3')
    expect(() => codeBlocksOf('```yaml\na: 1\n```\n')).to.throw('Line 1')
    expect(() => codeBlocksOf('```js needs=docker\nrun()\n```\n')).to.throw('Line 1')
  })
})

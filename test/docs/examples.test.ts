/**
 * Checks the code blocks of every page without running them: scripts compile against the package's types, and shell
 * blocks parse. run-examples.test.ts runs them. `PAGES=docs/coordination/locks.md,README.md` limits the check to those pages.
 */
import { spawnSync } from 'node:child_process'
import { expect } from 'chai'
import { codeBlocksOf, isProgram, isScript } from './support/code-blocks.js'
import { diagnostics, modulesOf } from './support/compile-pages.js'
import { pages, read } from './support/pages.js'
import { sourceExamples } from './tsdoc/extract.js'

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

  it('call the opened object `store`, unless they open several', () => {
    const misnamed = (code: string): string[] => {
      const opened = [...code.matchAll(/\b(?:const|let|using) (\w+) = await open(?:Node|Local|Memory)?\(/g)]
      const isAlone = code.match(/\b(?:open|openNode|openLocal|openMemory|connect)\(/g)?.length === 1
      const declared = isAlone ? opened.map(([, name]) => name!).filter((name) => name !== 'store') : []
      return [...declared, ...(code.match(/(?<![\w./-])node\.(?!js\b)\w+/g) ?? [])]
    }
    expect(misnamed('const db = await open()\nnode.status()')).to.deep.equal(['db', 'node.status'])
    const examples = blocksByPage()
      .filter(([page]) => !page.startsWith('docs/internals/') && page !== 'CHANGELOG.md')
      .flatMap(([file, blocks]) => blocks.filter(isScript).map((block) => ({ ...block, file })))
    const found = [...examples, ...sourceExamples()].flatMap(({ file, line, code }) =>
      misnamed(code).map((name) => `${file}:${line}: ${name}`),
    )
    expect(found).to.deep.equal([])
  })

  it('are of a known kind, so that none escapes the tests', () => {
    expect(() => codeBlocksOf('text\n\n```bash\nls\n```\n')).to.throw('Line 3')
    expect(() => codeBlocksOf('```yaml\na: 1\n```\n')).to.throw('Line 1')
    expect(() => codeBlocksOf('```js needs=docker\nrun()\n```\n')).to.throw('Line 1')
  })
})

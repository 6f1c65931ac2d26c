/** Runs the code blocks of every page, including the tutorial, and compares their output with what the page says. */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { pages, read, root } from './support/pages.js'
import { usePageRunner } from './support/run-page.js'

const hasProgram = (page: string): boolean => /^ *```(?:js|ts|sh)$/m.test(read(page))

describe('running the examples', function () {
  // The tutorial starts nine processes, one after another.
  this.timeout(600_000)
  const runPage = usePageRunner()

  for (const page of pages.filter(hasProgram)) it(page, () => runPage(page))

  for (const name of readdirSync(join(root, 'test/docs/recipes')))
    it(`failures in the recipe of docs/integrations/${name}`, () => {
      const modules = read(`docs/integrations/${name}`).match(/^```js\n\/\/ \S+\.mjs$[\s\S]*?^```\n/gm)!
      return runPage(name, modules.join('') + read(`test/docs/recipes/${name}`))
    })

  const failureOf = (...blocks: string[]) =>
    runPage('new.md', blocks.map((block) => `\`\`\`${block}\n\`\`\`\n`).join('')).then(
      () => 'passed',
      (error: Error) => error.message.split('\n')[0],
    )

  it('ends a page only when its work has ended, and leaves nothing of it to the next', async () => {
    const ending = 'The process that ran the examples of new.md exited with 3'
    expect(await failureOf("js\nprocess.on('SIGTERM', () => void setTimeout(() => process.exit(3), 50))")).to.equal(
      ending,
    )
    expect(await failureOf('js\nprocess.exitCode = 3')).to.equal(ending)
    expect(await failureOf("js\nprocess.env.LEFT = globalThis['store'] = 'a'")).to.equal('passed')
    expect(await failureOf("js\nconsole.log(process.env.LEFT ?? globalThis['store']) // undefined")).to.equal('passed')
  })

  it('reports the line of a block that fails or prints something else', async () => {
    expect(await failureOf('sh\nexport A=1', 'sh\necho "$A 2"', 'text output\n1 …')).to.equal('passed')
    expect(await failureOf('sh\ntrue', 'sh\nfalse | cat\ntrue')).to.equal('new.md:4 exited with 1')
    expect(await failureOf('sh\necho 1 2', 'text output\n1')).to.equal('new.md:1 printed')
    expect(await failureOf('ts\nconsole.log(10 as number) // 1')).to.equal('new.md:1 printed')
    expect(await failureOf('js\nawait Promise.reject(new Error())')).to.equal('new.md:1 exited with 1')
  })
})

/** Runs the static checks that the build does not include: the linter, and the type check of the JavaScript source. */
import { join } from 'node:path'
import { expect } from 'chai'
import { root } from './docs/support/pages.js'
import { endOf, spawnChild } from './support/child.js'

async function expectSuccess(tool: string, ...args: string[]): Promise<void> {
  const program = join(root, 'node_modules', tool)
  const { code, out, error } = await endOf(spawnChild(process.execPath, [program, ...args], { cwd: root }))
  if (code !== 0) expect.fail(`${tool} failed:\n${out}${error}`)
}

describe('the source', () => {
  it('passes the linter without a warning', () =>
    expectSuccess('@biomejs/biome/bin/biome', 'check', '--error-on-warnings', '.'))

  it('has no type error in its JavaScript files', () => expectSuccess('typescript-7/bin/tsc', '-p', 'tsconfig.js.json'))
})

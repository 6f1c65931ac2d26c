/** Reads the manual of the last release from git, finds the examples that have changed, and applies exceptions. */
import { spawnSync } from 'node:child_process'
import { codeBlocksOf, isProgram } from '../../docs/support/code-blocks.js'
import { root } from '../../docs/support/pages.js'
import { lastRelease, releaseCommits } from '../../support/released-build.js'

/** The change that a reader has to make to an example of the last release. */
export interface ExampleException {
  /** A page, or a source file with an `@example`. */
  readonly file: string
  readonly replace: string
  readonly with: string
  readonly reason: string
  /** The example would wait forever without it, so that is not tried. */
  readonly hangsWithout?: boolean
}

export const commit = releaseCommits[lastRelease]
const git = (...args: string[]) => spawnSync('git', args, { cwd: root, encoding: 'utf8' })

export const isAvailable = git('cat-file', '-e', `${commit}^{commit}`).status === 0

function outputOf(...args: string[]): string {
  const { status, stdout, stderr, error } = git(...args)
  if (status !== 0) throw new Error(`git ${args.join(' ')} failed: ${error?.message ?? stderr}`)
  return stdout
}

/** Returns the text of each file of the release that contains a pattern, by its path. Throws if there is none. */
export function releasedTexts(pattern: string, ...pathspecs: string[]): Map<string, string> {
  if (!isAvailable) return new Map()
  const names = outputOf('grep', '-lE', pattern, commit, '--', ...pathspecs)
    .trim()
    .split('\n')
  return new Map(names.map((name) => [name.slice(commit.length + 1), outputOf('show', name)]))
}

/** Everything in a page that decides the outcome of running it. */
export function programOf(text: string): string {
  const blocks = codeBlocksOf(text).filter(
    (block) => block.file !== undefined || (isProgram(block) && block.needs === undefined),
  )
  return JSON.stringify(blocks.map(({ language, code, output }) => [language, code, output]))
}

export function amended(file: string, text: string, exceptions: readonly ExampleException[]): string {
  return exceptions.reduce(
    (result, each) => (each.file === file ? result.replaceAll(each.replace, () => each.with) : result),
    text,
  )
}

/** Runs a check, which must pass with all exceptions and fail without any one of them. */
export async function checkWith(
  exceptions: readonly ExampleException[],
  check: (exceptions: readonly ExampleException[]) => Promise<void>,
): Promise<void> {
  await check(exceptions)
  for (const exception of exceptions.filter(({ hangsWithout }) => !hangsWithout)) {
    const [{ status }] = await Promise.allSettled([check(exceptions.filter((other) => other !== exception))])
    if (status === 'fulfilled')
      throw new Error(`${exception.file} does not need the exception for "${exception.replace}"`)
  }
}

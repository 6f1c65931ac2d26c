/** Reads the manual of the last release from git, finds the examples that have changed, and applies exceptions. */
import { spawnSync } from 'node:child_process'
import { codeBlocksOf, isProgram } from '../../docs/support/code-blocks.js'
import { read, root } from '../../docs/support/pages.js'
import { lastRelease, releaseCommits } from '../../support/released-build.js'

/** The change that a reader has to make to an example of the last release. */
export interface ExampleException {
  /** A page, including its setup, or a source file with an `@example`. */
  readonly file: string
  readonly replace: string
  readonly with: string
  /** A phrase from the upgrade step that the changelog gives for this change. */
  readonly upgradeStep: string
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
  const linesOf = (...args: string[]) =>
    outputOf(...args, commit, '--', ...pathspecs)
      .split('\n')
      .slice(0, -1)
  // Reading the unchanged files from the checkout saves hundreds of processes.
  const changed = new Set(linesOf('diff', '--name-only', '--no-renames'))
  const paths = linesOf('grep', '-lE', pattern).map((name) => name.slice(commit.length + 1))
  return new Map(paths.map((path) => [path, changed.has(path) ? outputOf('show', `${commit}:${path}`) : read(path)]))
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

/** Returns the exceptions whose upgrade step is not in a section of the changelog that is newer than the last release. */
export function withoutUpgradeStep(exceptions: readonly ExampleException[], changelog: string): ExampleException[] {
  const inOneLine = (text: string) => text.trim().replace(/\s+/g, ' ')
  const newer = inOneLine(changelog.slice(changelog.indexOf('\n## '), changelog.indexOf(`\n## ${lastRelease}\n`)))
  return exceptions.filter(
    ({ upgradeStep }) => inOneLine(upgradeStep) === '' || !newer.includes(inOneLine(upgradeStep)),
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

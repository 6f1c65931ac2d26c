/**
 * Builds earlier commits, so that they can be measured beside the current code. The tests' builds of releases would not
 * do, because they are not bundled and use the stock LevelDB.
 *
 * Invariant: a commit is built by its own script with the dependencies of its own lock file, and runs with those. A
 * later change of the project's tools or dependencies therefore neither breaks it nor changes its speed.
 */
import { execFile } from 'node:child_process'
import { cp, mkdtempDisposable, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { commitFiles } from '../test/support/released-build.js'

const run = promisify(execFile)
const entry = `export { openNode } from 'quorate'
export { tcp } from 'quorate/transport/tcp'
export { Queue } from 'quorate/queue'
`

/** Resolves to the URL of a module that exports `openNode`, `tcp` and `Queue` of a commit. The build is cached. */
export async function buildCommit(commit: string, progress: (line: string) => void): Promise<string> {
  const prepare = async (directory: string) => {
    progress(`installing and building ${commit}`)
    // The cache is below `node_modules`, where TypeScript does not resolve a package's own name.
    await using work = await mkdtempDisposable(join(tmpdir(), 'quorate-build-'))
    const npm = (...args: string[]) => run('npm', ['--prefix', work.path, ...args], { cwd: work.path })
    await cp(directory, work.path, { recursive: true })
    await npm('ci', '--include=dev', '--ignore-scripts', '--no-audit')
    // A build that falls back to the stock LevelDB only warns.
    const { stderr } = await npm('run', '--silent', 'build')
    if (stderr !== '') progress(stderr.trim())
    await npm('prune', '--omit=dev', '--ignore-scripts', '--no-audit')
    for (const name of ['dist', 'node_modules'])
      await cp(join(work.path, name), join(directory, name), { recursive: true, verbatimSymlinks: true })
    await writeFile(join(directory, 'entry.js'), entry)
  }
  const directory = await commitFiles(commit, { name: 'installed', paths: ['.'], prepare })
  if (directory === undefined) throw new Error(`git does not find the commit ${commit}`)
  return pathToFileURL(join(directory, 'entry.js')).href
}

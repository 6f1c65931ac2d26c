/**
 * Builds earlier commits, so that they can be measured beside the current code. A commit is built by its own script,
 * with its own LevelDB and the installed dependencies, and is cached in `node_modules/.cache`.
 *
 * Invariant: the entry module of a build is written last, so an interrupted build is repeated.
 */
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { cp, mkdtemp, rm, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'

const run = promisify(execFile)
const repository = fileURLToPath(new URL('../../', import.meta.url))

/** Resolves to the URL of a module that exports `openNode`, `tcp` and `Queue` of a commit. */
export async function buildCommit(commit: string, progress: (line: string) => void): Promise<string> {
  const { stdout } = await run('git', ['rev-parse', '--verify', `${commit}^{commit}`], { cwd: repository }).catch(
    (cause: unknown) => Promise.reject(new Error(`git does not find the commit ${commit}`, { cause })),
  )
  const cached = join(repository, 'node_modules/.cache/quorate-builds', stdout.trim())
  const entry = join(cached, 'entry.js')
  if (existsSync(entry)) return pathToFileURL(entry).href
  progress(`building ${commit}`)
  // TypeScript does not resolve a package's own name below `node_modules`.
  const cwd = await mkdtemp(join(tmpdir(), 'quorate-build-'))
  try {
    await symlink(join(repository, 'node_modules'), join(cwd, 'node_modules'))
    await run('git', ['archive', '--output', join(cwd, 'sources.tar'), commit], { cwd: repository })
    await run('tar', ['-xf', 'sources.tar'], { cwd })
    await run('npm', ['run', 'build'], { cwd })
    for (const name of ['package.json', 'dist']) await cp(join(cwd, name), join(cached, name), { recursive: true })
  } finally {
    await rm(cwd, { recursive: true, force: true })
  }
  const modules = { openNode: 'quorate', tcp: 'quorate/transport/tcp', Queue: 'quorate/queue' }
  await writeFile(
    entry,
    Object.entries(modules).map(([name, from]) => `export { ${name} } from '${from}'\n`),
  )
  return pathToFileURL(entry).href
}

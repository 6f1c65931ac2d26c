/**
 * Builds a released commit from the repository's history, for tests that run it beside the current code. The sources
 * are transpiled without type checks, use the installed dependencies, and are cached in `node_modules/.cache`.
 *
 * Invariant: a build appears in the cache complete or not at all, even if several test files make it at the same time.
 */
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { mkdir, mkdtemp, readdir, readFile, rename, rm, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import * as index from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { tcp } from '../../src/transport/tcp.js'
import { notRun } from './not-run.js'

const run = promisify(execFile)
const repository = fileURLToPath(new URL('../../../', import.meta.url))
const cache = join(repository, 'node_modules', '.cache', 'quorate-releases')

export const currentBuild = { ...index, Queue, MemoryNetwork, tcp }

/** The entry points of a build. They have today's types, so a released build may lack newer members. */
export type Build = typeof currentBuild

export interface ReleasedBuild extends Build {
  /** Imports any module of the build by its path below `src`, such as `engine/replica.js`. */
  load<Module>(file: string): Promise<Module>
}

/** Imports the build of a commit. The test is not run if the commit is unavailable, as in a shallow clone. */
export async function releasedBuild(context: Mocha.Context, commit: string): Promise<ReleasedBuild> {
  const directory = join(cache, commit)
  if (!existsSync(directory)) {
    await run('git', ['cat-file', '-e', `${commit}^{commit}`], { cwd: repository }).catch(() =>
      notRun(context, `git does not find commit ${commit}`),
    )
    await build(commit, directory)
  }
  return loadRelease(commit)
}

/** Imports a build that is in the cache. */
export async function loadRelease(commit: string): Promise<ReleasedBuild> {
  const load = (file: string) => import(pathToFileURL(join(cache, commit, 'dist/src', file)).href)
  const entryPoints = ['index.js', 'queue/index.js', 'transport/memory.js', 'transport/tcp.js']
  return Object.assign({ load }, ...(await Promise.all(entryPoints.map(load))))
}

async function build(commit: string, directory: string): Promise<void> {
  const { default: ts } = await import('typescript')
  const compilerOptions = { target: ts.ScriptTarget.ES2023, module: ts.ModuleKind.ES2022, verbatimModuleSyntax: true }
  await mkdir(cache, { recursive: true })
  const draft = await mkdtemp(`${directory}-`)
  try {
    await run('git', ['archive', '--output', join(draft, 'sources.tar'), commit, 'src', 'package.json'], {
      cwd: repository,
    })
    await run('tar', ['-xf', 'sources.tar'], { cwd: draft })
    for (const file of await readdir(join(draft, 'src'), { recursive: true })) {
      if (!file.endsWith('.ts') || file.endsWith('.d.ts')) continue
      const { outputText } = ts.transpileModule(await readFile(join(draft, 'src', file), 'utf8'), { compilerOptions })
      const target = join(draft, 'dist/src', file.replace(/\.ts$/, '.js'))
      await mkdir(dirname(target), { recursive: true })
      await writeFile(target, outputText)
    }
    await rename(draft, directory).catch((error: unknown) => {
      // Another process may have finished first.
      if (!existsSync(directory)) throw error
    })
  } finally {
    await rm(draft, { recursive: true, force: true })
  }
}

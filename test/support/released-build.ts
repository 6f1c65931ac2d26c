/**
 * Names the released commits, and takes them from the repository's history for tests that compare them with the current
 * code. A build is transpiled without type checks, uses the installed dependencies and this build's
 * LevelDB, and is cached in `node_modules/.cache`.
 *
 * Invariant: a directory appears in the cache complete or not at all, even if several test files make it at once.
 */
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { mkdir, mkdtemp, readdir, rename, rm, symlink } from 'node:fs/promises'
import { join, relative } from 'node:path'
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

/** The commit of each release, oldest first. */
export const releaseCommits = {
  '0.1.0-preview': '5accc0d',
  '0.1.0': 'a44f664',
  '0.2.0': '170a57d',
  '0.3.0': '0c16b7a',
  '0.4.0': 'fcedf647',
  '0.5.0': '70d5ff11',
} as const

export type Release = keyof typeof releaseCommits
export const allReleases = Object.keys(releaseCommits) as Release[]
export const lastRelease = allReleases.at(-1)!

export const currentBuild = { ...index, Queue, MemoryNetwork, tcp }

/** The entry points of a build. They have today's types, so a released build may lack newer members. */
export type Build = typeof currentBuild

export interface ReleasedBuild extends Build {
  /** Imports any module of the build by its path below `src`, such as `engine/replica.js`. */
  load<Module>(file: string): Promise<Module>
}

/** Imports the build of a commit. The test is not run if the commit is unavailable, as in a shallow clone. */
export async function releasedBuild(context: Mocha.Context, commit: string): Promise<ReleasedBuild> {
  await releasedFiles(context, commit, { paths: ['src', 'package.json'], prepare: build })
  const load = (file: string) => import(pathToFileURL(join(cache, commit, 'dist/src', file)).href)
  const entryPoints = ['index.js', 'queue/index.js', 'transport/memory.js', 'transport/tcp.js']
  return Object.assign({ load }, ...(await Promise.all(entryPoints.map(load))))
}

export interface Extract {
  /** Distinguishes the extracts of one commit in the cache. Change it when you change the other fields. */
  readonly name?: string
  readonly paths: readonly string[]
  /** Adds derived files to the directory. */
  readonly prepare?: (directory: string) => void | Promise<void>
}

/** Returns a cached directory with files of a commit. The test is not run if the commit is unavailable. */
export async function releasedFiles(context: Mocha.Context, commit: string, extract: Extract): Promise<string> {
  return (await commitFiles(commit, extract)) ?? notRun(context, `git does not find commit ${commit}`)
}

/** Returns a cached directory with files of a commit, or undefined if the commit is unavailable. */
export async function commitFiles(commit: string, extract: Extract): Promise<string | undefined> {
  const directory = join(cache, extract.name === undefined ? commit : `${commit}-${extract.name}`)
  if (existsSync(directory)) return directory
  const found = await run('git', ['cat-file', '-e', `${commit}^{commit}`], { cwd: repository }).catch(() => null)
  if (found === null) return undefined
  await mkdir(cache, { recursive: true })
  const draft = await mkdtemp(`${directory}-`)
  try {
    await run('git', ['archive', '--output', join(draft, 'sources.tar'), commit, ...extract.paths], { cwd: repository })
    await run('tar', ['-xf', 'sources.tar'], { cwd: draft })
    await extract.prepare?.(draft)
    await rename(draft, directory).catch((error: unknown) => {
      // Another process may have finished first.
      if (!existsSync(directory)) throw error
    })
  } finally {
    await rm(draft, { recursive: true, force: true })
  }
  return directory
}

/** Makes the sources of an extract runnable. */
export async function build(directory: string): Promise<void> {
  await transpile(directory)
  await symlink(relative(join(directory, 'dist'), join(repository, 'dist/native')), join(directory, 'dist/native'))
}

/** Compiles a subdirectory of an extract into its `dist`. */
export async function transpile(directory: string, sources = 'src'): Promise<void> {
  const esbuild = await import('esbuild')
  const files = await readdir(join(directory, sources), { recursive: true })
  await esbuild.build({
    entryPoints: files.filter((file) => /(?<!\.d)\.ts$/.test(file)).map((file) => join(directory, sources, file)),
    outbase: directory,
    outdir: join(directory, 'dist'),
    target: 'es2023',
    tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true } },
    // Errors take their names from their classes.
    keepNames: true,
  })
}

/**
 * Finds the programs and packages that a benchmark compares quorate with, and reports their versions and that of
 * Node.js.
 *
 * Invariant: a version is read from the program or package that runs, and is printed once, before the results.
 */
import { execFileSync } from 'node:child_process'
import { accessSync, constants, existsSync, readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { delimiter, join } from 'node:path'

/** Version numbers, by the name of the product. */
export type Versions = Readonly<Record<string, string>>

const reported: Record<string, string> = {}
/** The versions that this process has printed, which belong in its saved results. */
export const versions: Versions = reported

/** The product of each program, and the argument that prints its version if that is not `--version`. */
const programs = {
  etcd: ['etcd'],
  'redis-server': ['Redis'],
  mlr: ['Miller'],
  duckdb: ['DuckDB'],
  python3: ['Python'],
  sort: ['GNU sort'],
  mawk: ['mawk', '-Wversion'],
  'spark-submit': ['Spark'],
} as const

export type Program = keyof typeof programs

function report(product: string, version: string): void {
  if (reported[product] === undefined) console.log(`${product} ${version}`)
  reported[product] = version
}

export function reportNode(): void {
  report('Node.js', process.versions.node)
}

/** Returns the path of a program on the PATH, or in `directory` if there is one, and reports its version. */
export function useProgram(name: Program, directory?: string): string {
  const [product, flag = '--version'] = programs[name]
  const directories = directory ?? process.env['PATH'] ?? ''
  const path = directories
    .split(delimiter)
    .map((each) => join(each, name))
    .find(isExecutable)
  if (path === undefined)
    throw new Error(`${name} was not found in ${directory ?? 'the PATH'}. Install ${product} (see bench/README.md).`)
  // Spark prints its version to stderr, after warnings that may contain addresses.
  const output = execFileSync('sh', ['-c', '"$0" "$1" 2>&1', path, flag], { encoding: 'utf8' })
  report(product, /(?<![\d.])\d+\.\d+(?:\.\d+)?(?![\d.])/.exec(output)?.[0] ?? 'of an unknown version')
  return path
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK)
    return true
  } catch {
    return false
  }
}

/** Reports the versions of npm packages that are not dependencies, and that the load processes will require. */
export function usePackages(...names: string[]): void {
  for (const name of names) {
    // A package's `exports` may hide its manifest from `require`.
    const manifest = createRequire(import.meta.url)
      .resolve.paths(name)!
      .map((directory) => join(directory, name, 'package.json'))
      .find(existsSync)
    if (manifest === undefined)
      throw new Error(
        `The package ${name} was not found. Install it in a separate directory and add that to NODE_PATH.`,
      )
    report(name, JSON.parse(readFileSync(manifest, 'utf8')).version)
  }
}

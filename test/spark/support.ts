/**
 * Runs `quorate run` with and without Spark. The tests that use it need Apache Spark, at SPARK_HOME or on the PATH.
 * Spark listens on loopback only.
 */
import { spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { mkdir, readdir, readFile, symlink, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { main } from '../command/support.js'
import { endOf } from '../support/child.js'
import { withTempDirectory } from '../support/directories.js'

export const root = fileURLToPath(new URL('../../../', import.meta.url))

export const sparkEnvironment = {
  ...process.env,
  SPARK_LOCAL_IP: '127.0.0.1',
  // These shorten the time that a JVM needs to start.
  JAVA_TOOL_OPTIONS: '-XX:TieredStopAtLevel=1 -XX:+UseSerialGC',
}

/** Returns the module of the job with this name, as the manual prints it. */
export function recipe(page: string, name: string): string {
  const blocks = readFileSync(join(root, 'docs/jobs', page), 'utf8').split(/^```.*\n/m)
  return blocks.find((block) => block.includes(`name: '${name}'`) && block.includes('export default'))!
}

export function jobModule(definition: string, before = ''): string {
  return `import { defineJob } from 'quorate/mapreduce'\n${before}\nexport default defineJob({ name: 'own', ${definition} })`
}

/** A directory with the user's files, and one beside it in which Spark and the command keep their temporary files. */
export class Project {
  readonly directory: string
  readonly temporary: string

  constructor(parent: string) {
    this.directory = join(parent, 'my project')
    this.temporary = join(parent, 'temporary')
  }

  path(name: string): string {
    return join(this.directory, name)
  }

  /** The flags for Spark. The URL `viewfs://test/remote/` is the directory `remote`, but only Hadoop can read it. */
  flags(master = 'local[2]'): string[] {
    const properties = [
      'spark.ui.enabled=false',
      `spark.local.dir=${this.temporary}`,
      `spark.hadoop.fs.viewfs.mounttable.test.link./remote=file://${encodeURI(this.path('remote'))}`,
    ]
    return ['--engine', 'spark', '--master', master, ...properties.flatMap((property) => ['--conf', property])]
  }

  start(words: readonly string[], environment = {}) {
    const env = { ...sparkEnvironment, TMPDIR: this.temporary, ...environment }
    return spawn(process.execPath, [main, 'run', ...words], { cwd: this.directory, env })
  }

  run(words: readonly string[], environment = {}) {
    return endOf(this.start(words, environment))
  }

  /** Runs a job that must succeed. Returns its parts, and its summary without what differs from run to run. */
  async result(out: string, words: readonly string[], directory = out) {
    const ending = await this.run(['--out', out, '--json', ...words])
    expect(ending.code, ending.error).to.equal(0)
    return this.resultIn(directory, ending.out)
  }

  async resultIn(directory: string, json: string) {
    const { output, counters, warnings, stats } = JSON.parse(json)
    const names = (await readdir(this.path(directory))).filter((name) => !name.endsWith('.crc')).sort()
    expect(names).to.deep.equal(['_SUCCESS', ...output.files.map(({ name }: { name: string }) => name)])
    const parts = await Promise.all(names.slice(1).map((name) => readFile(join(this.path(directory), name), 'latin1')))
    const { inputRecords, mapPairs, outputPairs, outputBytes } = stats
    const totals = { inputRecords, mapPairs, outputPairs, outputBytes }
    return { stats, same: { parts, files: output.files, counters, warnings: warnings.sort(), totals } }
  }

  /** Checks that Spark gives the same result, and returns it. */
  async compare(...words: string[]) {
    const expected = await this.result('local', words)
    const found = await this.result('spark', [...words, ...this.flags()])
    expect(found.same).to.deep.equal(expected.same)
    expect(await this.leftovers()).to.deep.equal([])
    return { ...found.same, maps: found.stats.maps, text: Buffer.from(found.same.parts.join(''), 'latin1').toString() }
  }

  /** The temporary files, and the hidden ones beside an output. */
  async leftovers(): Promise<string[]> {
    const beside = [...(await readdir(this.directory)), ...(await readdir(this.path('remote')).catch(() => []))]
    return [...(await readdir(this.temporary)), ...beside.filter((name) => name.includes('.tmp'))]
  }
}

/** Unless `isInstalled` is false, the project has this package. Each process would otherwise transpile the job. */
export function withProject<Result>(
  files: Record<string, string | Uint8Array>,
  run: (project: Project) => Promise<Result>,
  { isInstalled = true } = {},
): Promise<Result> {
  return withTempDirectory(async (parent) => {
    const project = new Project(parent)
    for (const directory of [project.directory, project.temporary]) await mkdir(directory)
    for (const [name, content] of Object.entries(files)) {
      await mkdir(dirname(project.path(name)), { recursive: true })
      await writeFile(project.path(name), content)
    }
    if (isInstalled) {
      await mkdir(join(parent, 'node_modules'))
      await symlink(root, join(parent, 'node_modules/quorate'))
    }
    return run(project)
  })
}

export function lines(count: number, line: (index: number) => string): string {
  return Array.from({ length: count }, (_, index) => `${line(index)}\n`).join('')
}

export function isRunning(pid: number): boolean {
  try {
    // A process whose parent has died may stay a zombie in a container.
    return !/\) Z /.test(readFileSync(`/proc/${pid}/stat`, 'latin1'))
  } catch {
    return false
  }
}

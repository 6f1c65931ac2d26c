/**
 * `node dist/bench/start-up.js [ROUNDS] [OTHER]`: measures the processor time and the memory that a new process needs up
 * to its first write, beside classic-level alone, and then the processor time of whole commands. OTHER is the executable
 * of another build, to compare the commands with. The programs take turns.
 */
import { execFile, execFileSync } from 'node:child_process'
import { mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { openLocal, openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { reportNode } from './versions.js'

const programs = {
  'an empty program': '',
  'classic-level, one put': `
    import { ClassicLevel } from 'classic-level'
    await new ClassicLevel(location).put('a', 'b', { sync: true })`,
  "import 'quorate'": `import 'quorate'`,
  'openLocal, one put': `
    import { openLocal } from 'quorate'
    await (await openLocal({ location })).kv.put('a', 'b')`,
  'openNode, one put': `
    import { openNode } from 'quorate'
    import { tcp } from 'quorate/transport/tcp'
    const node = await openNode({ location, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true })
    await node.kv.put('a', 'b')`,
}

const commandLines = [
  '--version',
  '--help',
  'get a',
  'put a b',
  'status',
  'get a --local local',
  'run word-count words.txt',
]

interface Usage {
  readonly cpuMs: number
  readonly mebibytes: number
}

const temporaryDirectory = () => mkdtempDisposableSync(join(tmpdir(), 'quorate-start-up-'))
const median = (values: number[]): number => values.sort((a, b) => a - b)[values.length >> 1]!

function measure(program: string): Usage {
  using directory = temporaryDirectory()
  const input = `const location = ${JSON.stringify(directory.path)}
    ${program}
    const { user, system } = process.cpuUsage()
    console.log(JSON.stringify({ cpuMs: (user + system) / 1000, mebibytes: process.memoryUsage.rss() / 2 ** 20 }))
    process.exit()`
  const cwd = new URL('.', import.meta.url)
  return JSON.parse(execFileSync(process.execPath, ['--input-type=module'], { input, cwd, encoding: 'utf8' }))
}

function measurePrograms(count: number): void {
  const rounds = Array.from({ length: count }, () => Object.values(programs).map(measure))
  const medianOf = (program: number, field: keyof Usage) => median(rounds.map((round) => round[program]![field]))
  for (const [index, name] of Object.keys(programs).entries()) {
    const cpuMs = medianOf(index, 'cpuMs') - medianOf(0, 'cpuMs')
    console.log(`${name}: ${cpuMs.toFixed(0)} ms, ${medianOf(index, 'mebibytes').toFixed(0)} MiB`)
  }
}

/** The shell reports the time, because a process cannot count its own exit, at which it writes the compile cache. */
async function processorMs(args: string[], cwd: string, env: NodeJS.ProcessEnv): Promise<number> {
  // Bash would run ~/.bashrc, because its standard input is a socket.
  const words = ['--norc', '-c', '"$@" >/dev/null && times', 'bash', process.execPath, ...args]
  const { stdout } = await promisify(execFile)('bash', words, { cwd, env: { PATH: process.env['PATH'], ...env } })
  const [user, system] = stdout.match(/[\d.]+(?=s)/g)!.slice(2)
  return (Number(user) + Number(system)) * 1000
}

async function measureCommands(count: number, other: string | undefined): Promise<void> {
  using directory = temporaryDirectory()
  const { path } = directory
  const transport = tcp({ listen: '127.0.0.1:0' })
  await using node = await openNode({ location: join(path, 'node'), transport, bootstrap: true })
  await node.kv.put('a', 'b')
  {
    await using store = await openLocal({ location: join(path, 'local') })
    await store.kv.put('a', 'b')
  }
  writeFileSync(join(path, 'empty.mjs'), '')
  writeFileSync(join(path, 'words.txt'), 'to be or not to be\n')
  const main = fileURLToPath(new URL('../bundle/command/main.js', import.meta.url))
  const time = (args: string[], cache: string) =>
    processorMs(args, path, { QUORATE_SEEDS: transport.address, XDG_CACHE_HOME: cache })
  const variants: Record<string, (words: string[]) => Promise<number>> = {
    'an empty program': () => time(['empty.mjs'], path),
    'first run': async (words) => {
      using cache = temporaryDirectory()
      return await time([main, ...words], cache.path)
    },
    'later runs': (words) => time([main, ...words], path),
    ...(other && { 'the other build': (words) => time([resolve(other), ...words], path) }),
  }
  for (const line of commandLines) {
    const times = new Map<string, number[]>()
    for (let round = 0; round <= count; round++)
      for (const [name, run] of Object.entries(variants)) times.getOrInsert(name, []).push(await run(line.split(' ')))
    // The first round fills the cache.
    const medians = Array.from(times, ([name, all]) => `${name} ${median(all.slice(1)).toFixed(0)} ms`)
    console.log(`quorate ${line}: ${medians.join(', ')}`)
  }
}

reportNode()
const rounds = Number(process.argv[2] ?? 15)
measurePrograms(rounds)
await measureCommands(rounds, process.argv[3])

/**
 * `node dist/bench/start-up.js [ROUNDS]`: measures the processor time and the memory that a new process needs up to its
 * first write, beside classic-level alone. The programs take turns, and the time of an empty program is subtracted.
 */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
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

interface Usage {
  readonly cpuMs: number
  readonly mebibytes: number
}

function measure(program: string): Usage {
  const location = mkdtempSync(join(tmpdir(), 'quorate-start-up-'))
  const input = `const location = ${JSON.stringify(location)}
    ${program}
    const { user, system } = process.cpuUsage()
    console.log(JSON.stringify({ cpuMs: (user + system) / 1000, mebibytes: process.memoryUsage.rss() / 2 ** 20 }))
    process.exit()`
  try {
    const cwd = new URL('.', import.meta.url)
    return JSON.parse(execFileSync(process.execPath, ['--input-type=module'], { input, cwd, encoding: 'utf8' }))
  } finally {
    rmSync(location, { recursive: true })
  }
}

reportNode()
const rounds = Array.from({ length: Number(process.argv[2] ?? 15) }, () => Object.values(programs).map(measure))
const median = (program: number, field: keyof Usage): number =>
  rounds.map((round) => round[program]![field]).sort((a, b) => a - b)[rounds.length >> 1]!
for (const [index, name] of Object.keys(programs).entries()) {
  const cpuMs = median(index, 'cpuMs') - median(0, 'cpuMs')
  console.log(`${name}: ${cpuMs.toFixed(0)} ms, ${median(index, 'mebibytes').toFixed(0)} MiB`)
}

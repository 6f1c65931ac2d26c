/**
 * `npm run bench -- --tables MB`: answers questions about a CSV file with `quorate run`, Miller, DuckDB and a plain
 * loop over `readline`, and compares the CPU time that they take.
 *
 * 1. The tools alternate, and a difference between their results ends the benchmark.
 * 2. The CPU time includes the start of the tool and all of its descendants, even those that it does not wait for.
 */
import { execFile } from 'node:child_process'
import { open, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { SeededRandom } from '../src/testing/seeded-random.js'
import { useProgram } from './versions.js'

const tools = ['quorate', 'Miller', 'DuckDB', 'readline'] as const
type Tool = (typeof tools)[number]

export interface TableCost {
  readonly question: string
  readonly tool: Tool
  /** The CPU time of each round, in ascending order. */
  readonly cpuSeconds: readonly number[]
}

/** The arguments with which each tool answers a question. Each prints rows without a header, unless `header` is set. */
type Question = { readonly name: string; readonly header?: true } & Readonly<Record<Tool, readonly string[]>>

/** The loop splits at every comma. That works only because the quoted cell always has one. */
const loop = (file: string, add: string, print: string) => [
  `const groups = new Map()
  let isHeader = true
  require('readline').createInterface({ input: require('fs').createReadStream('${file}') }).on('line', (line) => {
    if (isHeader) return (isHeader = false)
    const cells = line.split(',')
    let group = groups.get(cells[3])
    if (!group) groups.set(cells[3], (group = { city: cells[3], count: 0, sum: 0 }))
    group.count++
    ${add}
  }).on('close', () => console.log(${print}.join('\\n')))`,
]

const countByCity = (name: string, file: string): Question => ({
  name,
  quorate: ['count-by', 'city', file],
  Miller: ['--icsv', '--ocsv', '--headerless-csv-output', 'count-distinct', '-f', 'city', file],
  DuckDB: ['-csv', '-noheader', '-c', `select city, count(*) from '${file}' group by city`],
  readline: loop(file, '', '[...groups.values()].map(({ city, count }) => [city, count])'),
})

const questions: readonly Question[] = [
  countByCity('count by a column', 'plain.csv'),
  countByCity('the same, with doubled quotes', 'quotes.csv'),
  {
    name: 'sum and mean, top 10',
    header: true,
    quorate: 'aggregate plain.csv --by city --sum amount --mean amount --top 10'.split(' '),
    Miller: '--csv stats1 -a sum,mean -f amount -g city then sort -nr amount_sum then head -n 10 plain.csv'.split(' '),
    DuckDB: [
      '-csv',
      '-c',
      "select city, sum(amount), avg(amount) from 'plain.csv' group by 1 order by 2 desc limit 10",
    ],
    readline: loop(
      'plain.csv',
      'group.sum += Number(cells[4])',
      "['header', ...[...groups.values()].sort((a, b) => b.sum - a.sum).slice(0, 10).map(({ city, sum, count }) => [city, sum, sum / count])]",
    ),
  },
]

/**
 * Runs a program, writes its output to the file `out`, and prints its CPU time. The script adopts orphans
 * (PR_SET_CHILD_SUBREAPER), which Node.js and the shell's `time` cannot do.
 */
const timer = `
import ctypes, os, subprocess, sys
assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0
subprocess.run(sys.argv[1:], stdout=open('out', 'w'), check=True)
try:
    while True: os.wait()
except ChildProcessError:
    print(os.times().children_user + os.times().children_system)`

/** Writes a table of sales. With `hasQuotes`, one row in 200 has a doubled quote in a cell. */
async function writeSales(path: string, bytes: number, hasQuotes: boolean): Promise<void> {
  const random = new SeededRandom(1, 'sales')
  const file = await open(path, 'w')
  await file.write('id,address,city,amount\n')
  for (let id = 0, written = 0; written < bytes;) {
    const rows = Array.from({ length: 1000 }, () => {
      const house = ++id % 200 === 0 && hasQuotes ? '""The Elms""' : `house ${random.integer(1, 99)}`
      const amount = (random.integer(1, 999_999) / 100).toFixed(2)
      return `${id},"street ${random.integer(1, 999_999)}, ${house}",city-${random.integer(0, 999)},${amount}\n`
    })
    written += (await file.write(rows.join(''))).bytesWritten
  }
  await file.close()
}

/** Sorts the rows, and rounds numbers to 11 digits, because the peers add in binary floating point. */
function normalize(output: string, { header }: Question): string {
  const round = (cell: string) => (Number.isNaN(Number(cell)) ? cell : Number(cell).toPrecision(11))
  const rows = output
    .trim()
    .split(/\r?\n/)
    .slice(header ? 1 : 0)
  return rows
    .map((row) => row.split(/[\t,]/).map(round).join())
    .sort()
    .join('\n')
}

export async function measureTables(
  cwd: string,
  options: { readonly megabytes: number; readonly rounds: number; progress(line: string): void },
): Promise<TableCost[]> {
  const python = useProgram('python3')
  const programs: Readonly<Record<Tool, readonly string[]>> = {
    quorate: [process.execPath, fileURLToPath(new URL('../bundle/command/main.js', import.meta.url)), 'run'],
    Miller: [useProgram('mlr')],
    DuckDB: [useProgram('duckdb')],
    readline: [process.execPath, '-e'],
  }
  await writeSales(join(cwd, 'plain.csv'), options.megabytes * 1e6, false)
  await writeSales(join(cwd, 'quotes.csv'), options.megabytes * 1e6, true)
  const costs: TableCost[] = []
  for (const question of questions) {
    const seconds: Record<Tool, number[]> = { quorate: [], Miller: [], DuckDB: [], readline: [] }
    let expected: string | undefined
    for (let round = 0; round < options.rounds; round++) {
      for (const tool of tools) {
        const { stdout } = await promisify(execFile)(python, ['-c', timer, ...programs[tool], ...question[tool]], {
          cwd,
        })
        seconds[tool].push(Number(stdout))
        options.progress(`${question.name}, ${tool}: ${Number(stdout).toFixed(2)} s`)
        const result = normalize(await readFile(join(cwd, 'out'), 'utf8'), question)
        expected ??= result
        if (result !== expected) throw new Error(`${question.name}: the results of ${tools[0]} and ${tool} differ`)
      }
    }
    for (const tool of tools)
      costs.push({ question: question.name, tool, cpuSeconds: seconds[tool].sort((left, right) => left - right) })
  }
  return costs
}

/** Formats the medians and ranges as a Markdown table. */
export function formatTables(costs: readonly TableCost[]): string {
  const cell = ({ cpuSeconds: all }: TableCost) =>
    `${all[all.length >> 1]!.toFixed(2)} s (${all[0]!.toFixed(2)} to ${all.at(-1)!.toFixed(2)})`
  const rows = questions.map(({ name }) => [name, ...costs.filter(({ question }) => question === name).map(cell)])
  return [['CPU time', ...tools], ['---', ...tools.map(() => '---')], ...rows]
    .map((cells) => `| ${cells.join(' | ')} |`)
    .join('\n')
}

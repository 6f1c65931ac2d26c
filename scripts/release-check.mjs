/**
 * `npm run release:check [PART…]`: runs the checks that CI leaves out, one part after another, and ends with the
 * commit, the counts of each part and the line `N passed, M failed`.
 *
 * Invariant: the exit code is 0 only if every selected test ran and passed. Unlike in `npm test`, a test that this
 * machine cannot run counts as failed, because no later run would make up for it.
 */
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { testParts } from './test-parts.mjs'

const cwd = fileURLToPath(new URL('..', import.meta.url))

const testCommand = ['scripts/test.mjs', '--skip-build', '--require-all']

/**
 * The Node.js arguments of each part.
 * @type {Record<string, string[]>}
 */
const parts = {
  ...Object.fromEntries(testParts.map((name) => [name, [...testCommand, `--part=${name}`]])),
  level: ['dist/scripts/test-level.js'],
  binaries: ['scripts/check-binaries.mjs', 'linux-x64', 'linux-x64-musl', 'sanitizer'],
  arm64: ['scripts/check-binaries.mjs', 'linux-arm64'],
  speed: ['dist/bench/main.js', '--compare'],
  soak: ['dist/scripts/soak.js', '--minutes', '10'],
}

function describeCommit() {
  const git = (/** @type {string[]} */ ...args) => spawnSync('git', args, { cwd, encoding: 'utf8' }).stdout?.trim()
  return `${git('rev-parse', 'HEAD') || 'unknown'}${git('status', '--porcelain') ? ' with uncommitted changes' : ''}`
}

/** @param {string} name */
async function runPart(name) {
  const startMs = performance.now()
  const child = spawn(process.execPath, parts[name] ?? [], { cwd, stdio: ['ignore', 'pipe', 'inherit'] })
  let output = ''
  child.stdout.setEncoding('utf8').on('data', (text) => {
    output += text
    process.stdout.write(text)
  })
  const [exitCode] = await once(child, 'close')
  const [, passed = 0, reported = 1] = /(\d+) (?:runs )?passed, (\d+) failed\s*$/.exec(output) ?? []
  const notRun = output.match(/^NOT RUN: /gm)?.length ?? 0
  const failed = Math.max(Number(reported), exitCode === 0 ? 0 : 1)
  return { name, passed: Number(passed), failed, notRun, minutes: (performance.now() - startMs) / 60_000 }
}

const all = Object.keys(parts)
const selected = process.argv.length > 2 ? process.argv.slice(2) : all
const unknown = selected.find((name) => !all.includes(name))
if (unknown !== undefined) {
  console.error(`"${unknown}" is not a part of the release check. The parts are ${all.join(', ')}.`)
  process.exit(2)
}

const commit = describeCommit()
const results = []
for (const name of selected) results.push(await runPart(name))

console.log(`\nCommit ${commit}, Node.js ${process.versions.node} on ${process.platform} ${process.arch}`)
const total = { passed: 0, failed: 0 }
for (const { name, passed, failed, notRun, minutes } of results) {
  const note = notRun > 0 ? ` (${notRun} of them could not run)` : ''
  console.log(`${name}: ${passed} passed, ${failed} failed${note}, in ${minutes.toFixed(1)} minutes`)
  total.passed += passed
  total.failed += failed
}
const others = all.filter((name) => !selected.includes(name))
if (others.length > 0) console.log(`LEFT OUT: ${others.length} of ${all.length} parts (${others.join(', ')})`)
console.log(`${total.passed} passed, ${total.failed} failed`)
process.exitCode = total.failed === 0 ? 0 : 1

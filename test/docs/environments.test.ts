/**
 * Runs the blocks of the manual that are marked `needs=NAME`, such as the deployment recipes. Each environment gets its
 * own machine (support/machine.sh), which `environments/NAME.sh` prepares. Its blocks run in the order of the pages.
 */
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { cleanEnvironment, pack } from '../package/support/toolchains.js'
import { until } from '../support/conditions.js'
import { notRun } from '../support/not-run.js'
import { codeBlocksOf, expectOutput } from './support/code-blocks.js'
import { Interpreter, marker } from './support/interpreter.js'
import { pages, read, root } from './support/pages.js'

/** The time limit of one block. Those in a clone run benchmarks and simulations. */
const timeoutMsOf = (name: string): number => (name === 'clone' ? 40 : 8) * 60_000

const blocks = pages.flatMap((page) => codeBlocksOf(read(page)).map((block) => ({ ...block, page })))
const succeeds = (command: string): boolean => spawnSync('sh', ['-c', command]).status === 0

describe('the blocks of the manual', function () {
  // The machine's own time limit applies instead, because it reports the output so far.
  this.timeout(0)
  let shared: string

  before(async function () {
    shared = mkdtempSync(join(tmpdir(), 'quorate-machine-'))
    if (!succeeds('unshare --mount --net true && command -v apt-get && command -v micromamba'))
      notRun(this, 'they need root on Debian, and micromamba')
    await pack(shared)
  })

  after(() => rmSync(shared, { recursive: true, force: true }))

  for (const name of new Set(blocks.flatMap(({ needs }) => needs ?? [])))
    describe(`with needs=${name}`, () => {
      let machine: Interpreter
      const call = (command: string, place: string) => machine.run(`${command} </dev/null; echo '${marker}'`, place)

      before(async () => {
        const env = { ...cleanEnvironment, PROJECT: root, SHARED: shared, ENVIRONMENT: name }
        machine = new Interpreter('bash', ['test/docs/support/machine.sh'], root, env, timeoutMsOf(name))
        await call('source /mnt/project/test/docs/support/environment.sh; start', `The start of ${name}.sh`)
      })

      after(async () => {
        machine.kill()
        // A control group can be removed only when all its processes have ended.
        const removeGroups = `find /sys/fs/cgroup -depth -type d -path '*/${basename(shared)}*' -delete`
        await until(() => succeeds(removeGroups), 'the end of all processes of the machine')
      })

      for (const block of blocks.filter(({ needs }) => needs === name)) {
        const place = `${block.page}:${block.line}`
        it(place, async () => {
          writeFileSync(join(shared, 'block'), block.code)
          expectOutput(block, await call('run_block /mnt/shared/block', place), place)
        })
      }
    })
})

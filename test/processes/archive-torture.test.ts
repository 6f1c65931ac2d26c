/** Loses the volume of an archived process, moves its clock, restarts it during outages, and kills a restore. */
import type { ChildProcess } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { createWriteStream, mkdirSync, readdirSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { createInitFile } from '../../src/engine/directory/directory.js'
import { openLocal, type RestoreSource, verifyArchive } from '../../src/index.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { expectFailure, scenario, withRestored } from '../backup/archive/support.js'
import { endOf, forkChild, killChild, nextMessage, sendTo, spawnChild, watchOutput } from '../support/child.js'
import { freePorts, withTempDirectory } from '../support/directories.js'
import { newSeed } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { connectDestination } from './support/archives.js'
import type { Command, CounterOptions, Reply } from './support/counter-program.js'

const main = fileURLToPath(new URL('../../src/command/main.js', import.meta.url))
const yearMs = 365 * 86_400_000

class Campaign {
  /** The moments at which the count is known, each of which must stay restorable. */
  readonly marks: Reply[] = []
  readonly from: string
  readonly #options: CounterOptions
  #child: ChildProcess | undefined

  constructor(
    readonly directory: string,
    isMember: boolean,
    readonly random: SeededRandom,
  ) {
    this.from = join(directory, 'archive')
    this.#options = { location: join(directory, 'data'), to: connectDestination(directory, true), isMember, aheadMs: 0 }
  }

  start(change?: Partial<CounterOptions>): Promise<Reply> {
    const argument = JSON.stringify({ ...this.#options, ...change })
    this.#child = forkChild(new URL('./support/counter-program.js', import.meta.url), [argument])
    return nextMessage(this.#child)
  }

  send(command: Command): Promise<Reply> {
    sendTo(this.#child!, command)
    return nextMessage(this.#child!)
  }

  async count(): Promise<void> {
    for (let left = this.random.integer(1, 20); left > 0; left--) await this.send('count')
  }

  /** Counts, and notes a moment that has a point before it and one after it. */
  async mark(): Promise<void> {
    await this.count()
    this.marks.push(await this.send('archive'))
    await this.send('archive')
  }

  async stop(): Promise<void> {
    if (this.random.chance(0.5)) expect(await this.send('shutdown')).to.include({ finished: true })
    await this.kill()
  }

  async kill(): Promise<void> {
    if (this.#child !== undefined) await killChild(this.#child)
  }

  async loseVolume(): Promise<void> {
    await this.stop()
    rmSync(this.#options.location, { recursive: true })
  }

  countAt(source: Partial<RestoreSource>): Promise<number> {
    return withRestored({ from: this.from, ...source }, async ({ kv }) => {
      const count = (await kv.view<number>('{shop}').get('count'))!.value
      expect(await kv.count({ prefix: '{shop}orders/' })).to.equal(count)
      return count
    })
  }
}

const jump = (sign: number) => async (campaign: Campaign) => {
  const aheadMs = sign * campaign.random.integer(1, 30) * yearMs
  await campaign.send({ aheadMs })
  for (let restarts = 0; restarts < 2; restarts++) {
    await campaign.count()
    await campaign.send('archive')
    await campaign.stop()
    await campaign.start({ aheadMs })
  }
  await campaign.send('archive')
  await campaign.send({ aheadMs: 0 })
}

const faults: Record<string, (campaign: Campaign) => Promise<void>> = {
  'the clock jumps forward': jump(1),
  'the clock jumps back': jump(-1),
  async 'the volume is lost, and the store restores its archive'(campaign) {
    await campaign.loseVolume()
    const { count } = await campaign.start({ restoreFrom: { from: campaign.from } })
    expect(count).to.equal(campaign.marks.at(-1)!.count)
  },
  async 'the volume is lost, and the store starts empty'(campaign) {
    const { from } = campaign
    const known = readdirSync(from)
    await campaign.loseVolume()
    await createInitFile(join(campaign.directory, 'data'))
    await campaign.start()
    await campaign.send('count')
    await campaign.send('archive')
    await campaign.loseVolume()
    const accident = readdirSync(from).find((name) => !known.includes(name))!
    const { message } = await expectFailure(campaign.countAt({}), 'AMBIGUOUS_ARCHIVE', new RegExp(accident))
    const cluster = known.find((name) => message.includes(`. ${name} `) || message.includes(`; ${name} `))!
    const { count } = await campaign.start({ restoreFrom: { from, cluster } })
    expect(count).to.equal(campaign.marks.at(-1)!.count)
    rmSync(join(from, accident), { recursive: true })
  },
  async 'the store restarts while the volume of its archive is not mounted'(campaign) {
    const { from } = campaign
    await campaign.stop()
    renameSync(from, `${from}.unmounted`)
    mkdirSync(from)
    for (let restarts = campaign.random.integer(1, 2); restarts > 0; restarts--) {
      await campaign.start()
      await campaign.count()
      const closed = await campaign.send('shutdown')
      expect(closed.finished).to.equal(false)
      campaign.marks.push(closed)
      await campaign.kill()
    }
    expect(readdirSync(from)).to.deep.equal([])
    renameSync(`${from}.unmounted`, from)
    await campaign.start()
  },
  async 'the store is killed while its destination fails'(campaign) {
    connectDestination(campaign.directory, false)
    await campaign.count()
    await campaign.kill()
    await campaign.start()
    await campaign.count()
    connectDestination(campaign.directory, true)
  },
}

describe('an archived process', function () {
  this.timeout(600_000)

  for (const kind of ['local store', 'sole member'])
    it(`restores every noted moment of a ${kind} after lost volumes, jumps of the clock, and restarts in outages`, () =>
      withTempDirectory(async (directory) => {
        const seed = newSeed()
        const campaign = new Campaign(directory, kind === 'sole member', new SeededRandom(seed))
        const { random, marks } = campaign
        const rounds = Array.from({ length: sized(1, 5) }, () => random.shuffle(Object.keys(faults))).flat()
        try {
          await campaign.start()
          await campaign.mark()
          for (const name of rounds) {
            const context = `seed ${seed}, after "${name}" of ${rounds.join(', ')}`
            await faults[name]!(campaign)
            await campaign.mark()
            expect(await campaign.countAt({}), context).to.equal(marks.at(-1)!.count)
            for (const { count, atMs } of name === rounds.at(-1) ? marks : [random.pick(marks)])
              expect(await campaign.countAt({ at: atMs }), context).to.equal(count)
            expect(
              (await verifyArchive(campaign.from)).flatMap(({ problems }) => problems),
              context,
            ).to.deep.equal([])
          }
        } finally {
          await campaign.kill()
        }
      }))
})

describe('a command', () => {
  const start = (...args: string[]) => spawnChild(process.execPath, [main, ...args])

  scenario(
    'that is killed while it verifies a backup leaves a directory that opens only for a restore',
    async (site) => {
      const [file, location] = [join(site.directory, 'file'), join(site.directory, 'restored')]
      await using store = await openLocal({ location: join(site.directory, 'data') })
      await store.kv.put('a', randomBytes(1_000_000))
      await store.backup(createWriteStream(file))
      const command = start('restore', '-', '--local', location)
      // This exceeds the buffer of the pipe, so it ends only when the command reads.
      await new Promise((resolve) => command.stdin.write(readFileSync(file).subarray(0, -1), resolve))
      await killChild(command)
      await expectFailure(openLocal({ location }), 'NO_DATA')
      expect(await endOf(start('restore', file, '--local', location))).to.include({ code: 0 })
      await using restored = await openLocal({ location })
      expect(await restored.kv.count()).to.equal(1)
    },
  )

  scenario('that serves a node exits with 1 if the last point is not stored', async (site) => {
    const [port] = await freePorts(1)
    const flags = ['--id', 'a', '--bootstrap', `a=127.0.0.1:${port}`, '--data', join(site.directory, 'data')]
    const serve = async () => {
      const command = start('serve', ...flags, '--archive', site.to)
      const ending = endOf(command)
      const logged = watchOutput(command.stderr)
      await Promise.all([logged(/archiving to/), logged(/ready in cluster/)])
      command.kill('SIGTERM')
      return ending
    }
    expect(await serve()).to.include({ code: 0 })
    rmSync(site.to, { recursive: true })
    const { code, error } = await serve()
    expect([code, /may be missing from the archive.*Mount its volume/.test(error)], error).to.deep.equal([1, true])
  })
})

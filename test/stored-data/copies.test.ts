/** Tests that this build restores the backups and archives of every release, and imports its exports. */
import { join } from 'node:path'
import { expect } from 'chai'
import { accessOf, lineArchiveOf, listingOf, showAll, textOf, views } from '../../scripts/fixtures/declarations.js'
import { runCommand } from '../../src/command/command.js'
import { commands } from '../../src/command/commands.js'
import { openLocal, openNode, verifyArchive } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { clockOf } from '../support/release-directories.js'
import { allRichFixtures, checkListing } from './support.js'

for (const { release, name, content, unpack } of allRichFixtures())
  describe(`the copies of ${name} of ${release}`, () => {
    const { restored, transactions = [], indexes, pointsAtMs = [], timelines } = content
    const access = accessOf(name)
    const isBackupEncrypted = name === 'cluster-rich' && content.savedAtMs !== undefined
    const withFixture = (run: (directory: string) => Promise<void>) => () =>
      withTempDirectory((directory) => unpack(directory).then(() => run(directory)))

    if (restored.backup)
      it(
        'restores the backup, with whole transactions and usable indexes',
        withFixture(async (directory) => {
          const from = join(directory, 'backup')
          await using store = await openLocal({ location: join(directory, 'new'), shards: 3, ...clockOf(content) })
          if (isBackupEncrypted) expect(await failureOf(store.restore(from))).to.include({ code: 'WRONG_KEY' })
          await store.restore(from, isBackupEncrypted ? access : {})
          const { kv } = store
          await checkListing(kv, restored.backup!)
          for (const { keys, isDecided } of transactions)
            for (const key of keys) expect(textOf((await kv.get(key))!.value), key).to.equal(isDecided ? 'new' : 'old')
          if (indexes) expect(await showAll(views.users(kv).indexes.email.scan())).to.deep.equal(indexes.scans.email)
        }),
      )

    if (restored.points)
      it(
        'verifies the archive, and restores its points',
        withFixture(async (directory) => {
          const from = join(directory, 'archive')
          expect((await verifyArchive(from, access)).map(({ problems }) => problems)).to.deep.equal([[]])
          for (const [index, at] of pointsAtMs.entries()) {
            await using store = await openLocal({
              location: join(directory, `${at}`),
              restoreFrom: { from, at, keepExpired: true, ...access },
            })
            await checkListing(store.kv, restored.points![index]!)
          }
        }),
      )

    if (timelines) {
      const [first, second] = timelines.line

      it(
        'follows the line of two timelines to the point of each',
        withFixture(async (directory) => {
          const { source } = lineArchiveOf(name, directory)
          const reports = await verifyArchive(source.from, access)
          expect(reports.map(({ timeline, parent, problems }) => [timeline, parent, problems])).to.have.deep.members([
            [first!.timeline, undefined, []],
            [second!.timeline, { timeline: first!.timeline, atMs: first!.atMs }, []],
          ])
          for (const [at, { listing }] of [[first!.atMs, first!] as const, [undefined, second!] as const]) {
            await using store = await openLocal({ location: join(directory, `${at}`), restoreFrom: { ...source, at } })
            await checkListing(store.kv, listing)
          }
        }),
      )

      it(
        'opens the store that was restored from the first timeline, and knows its restore point',
        withFixture(async (directory) => {
          const { archive, source } = lineArchiveOf(name, directory)
          const restoreFrom = { ...source, at: first!.atMs }
          const options = { location: join(directory, 'successor'), archive, ...clockOf(content) }
          const [id, address] = ['successor', 'successor']
          await using store = await (name === 'local-rich'
            ? openLocal({ ...options, restoreFrom })
            : openNode({
                ...options,
                id,
                transport: new MemoryNetwork().transport(address),
                bootstrap: { nodes: [{ id, address }], shards: 8, restoreFrom },
              }))
          expect(await listingOf(store.kv)).to.deep.equal(second!.listing)
        }),
      )
    }

    if (restored.export)
      it(
        'imports the export',
        withFixture(async (directory) => {
          const location = join(directory, 'new')
          const lines: string[] = []
          const print = (line: string) => void lines.push(line)
          const argv = ['import', join(directory, 'export'), '--local', location]
          expect(await runCommand(commands, argv, { out: print, error: print }), lines.join('\n')).to.equal(0)
          await using store = await openLocal({ location })
          // An import adds the jobs of groups again, under other keys.
          await checkListing(store.kv, restored.export!, { hasRevisions: false, ignored: /^queues\/\w+\/grouped\// })
          for (const [data, { id, state }] of Object.entries(content.groups?.jobs ?? {}))
            expect(await new Queue(store.kv, 'deliveries').get(id)).to.include(
              state === 'completed' ? { state } : { data },
            )
        }),
      )
  })

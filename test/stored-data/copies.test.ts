/** Tests that this build restores the backups and archives of every release, and imports its exports. */
import { join } from 'node:path'
import { expect } from 'chai'
import { archiveKey, showAll, textOf, views } from '../../scripts/fixtures/declarations.js'
import { runCommand } from '../../src/command/command.js'
import { commands } from '../../src/command/commands.js'
import { openLocal, verifyArchive } from '../../src/index.js'
import { withTempDirectory } from '../support/directories.js'
import { allRichFixtures, checkListing } from './support.js'

for (const { release, name, content, unpack } of allRichFixtures())
  describe(`the copies of ${name} of ${release}`, () => {
    const { restored, transactions = [], indexes, pointsAtMs = [] } = content
    const withFixture = (run: (directory: string) => Promise<void>) => () =>
      withTempDirectory((directory) => unpack(directory).then(() => run(directory)))

    if (restored.backup)
      it(
        'restores the backup, with whole transactions and usable indexes',
        withFixture(async (directory) => {
          const restoreFrom = join(directory, 'backup')
          await using store = await openLocal({ location: join(directory, 'new'), shards: 3, restoreFrom })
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
          const access = name === 'cluster-rich' ? { encryptionKey: archiveKey } : {}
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
          await checkListing(store.kv, restored.export!, { hasRevisions: false })
        }),
      )
  })

/** Tests encrypted backups: their format, and which key each way of writing or reading one uses. */
import { createDecipheriv, hkdfSync, randomBytes } from 'node:crypto'
import { createReadStream, createWriteStream, existsSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { brotliDecompressSync, crc32, gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { Envelope, keyIdOf } from '../../src/backup/archive/envelope.js'
import { encryptorOf } from '../../src/backup/encrypted-backup.js'
import {
  type BackupOptions,
  checkLocal,
  type LocalStore,
  Node,
  open,
  openLocal,
  openNode,
  type Quorate,
  salvageLocal,
  verifyBackup,
} from '../../src/index.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { tcp } from '../../src/transport/tcp.js'
import { shell } from '../command/support.js'
import { until } from '../support/conditions.js'
import { freePorts } from '../support/directories.js'
import { ProxiedCluster } from '../support/proxied-cluster.js'
import { currentBuild, lastRelease, releaseCommits, releasedBuild } from '../support/released-build.js'
import { newSeed } from '../support/seed.js'
import { contentOf, expectFailure, nextPoint, restoredContent, scenario, statusOf } from './archive/support.js'
import { writeBackupFile } from './support/backup-file.js'

const [key, other] = [randomBytes(32), randomBytes(32)] as const
const [keyId, otherId] = [keyIdOf(key), keyIdOf(other)]
const verify = (...pieces: Uint8Array[]) => verifyBackup(Readable.from(pieces), { encryptionKey: key })

async function withVariable<Result>(name: string, value: string, run: () => Promise<Result>): Promise<Result> {
  process.env[name] = value
  return run().finally(() => delete process.env[name])
}

/** Returns the header and the blocks of an encrypted backup, each with its length. */
async function encryptedPieces(clear: Buffer): Promise<Buffer[]> {
  const { encrypt } = encryptorOf([key])
  const pieces: Buffer[] = []
  for (let at = 0; at < clear.length; at += 500) pieces.push(Buffer.from(await encrypt(clear.subarray(at, at + 500))))
  const first = pieces.shift()!
  return [first.subarray(0, 71), first.subarray(71), ...pieces]
}

describe('the format of an encrypted backup', () => {
  scenario('detects every changed, missing, repeated, reordered or foreign piece', async ({ directory }) => {
    const clear = readFileSync(await writeBackupFile(join(directory, 'clear'), 200))
    const [pieces, foreign] = [await encryptedPieces(clear), await encryptedPieces(clear)]
    const whole = Buffer.concat(pieces)
    expect(await verify(...Array.from(whole, (byte) => Uint8Array.of(byte)))).to.include({ entries: 201, keyId })
    const seed = newSeed()
    const random = new SeededRandom(seed, 'damage')
    const below = (limit: number) => Buffer.from(random.bytes(4)).readUInt32BE() % limit
    const damages: ((at: number) => Buffer[])[] = [
      (at) => pieces.toSpliced(at, 1),
      (at) => pieces.slice(0, at),
      (at) => pieces.toSpliced(at, 0, pieces[at]!),
      (at) => pieces.with(at, foreign[at]!),
      (at) => pieces.with(at, pieces.at(at - 1)!).with(at - 1, pieces[at]!),
      (at) => [...pieces, pieces[at]!],
      () => [whole.subarray(0, below(whole.length))],
      (at) => {
        const piece = Buffer.from(pieces[at]!)
        // The first line has its own test, because another digit there names a later release.
        piece[at === 0 ? 17 + below(piece.length - 17) : below(piece.length)]! ^= 1 << below(8)
        return pieces.with(at, piece)
      },
    ]
    for (const [kind, damage] of damages.entries())
      for (let round = 0; round < 5 * pieces.length; round++) {
        const code = await verify(...damage(round % pieces.length)).catch((error) => error.code)
        expect(code, `seed ${seed}, damage ${kind}, round ${round}`).to.equal('BAD_BACKUP')
      }
  })

  scenario('refuses a forged block whose checksum fits', async ({ directory }) => {
    const clear = readFileSync(await writeBackupFile(join(directory, 'clear'), 0))
    const [header, block] = (await encryptedPieces(clear)) as [Buffer, Buffer]
    const name = `${header}0`
    block[block.length - 5]! ^= 1
    block.writeUInt32BE(crc32(block.subarray(4, -4), crc32(name)), block.length - 4)
    await expectFailure(verify(header, block), 'BAD_BACKUP')
    const object = await new Envelope([]).seal(name, clear)
    const forged = [header, Buffer.from([0, 0, 0, object.length]), object]
    await expectFailure(verify(...forged), 'BAD_BACKUP')
    await expectFailure(verifyBackup(Readable.from(forged)), 'WRONG_KEY')
  })

  it('derives the key of an object from its name, as the manual says', async () => {
    const object = Buffer.from(await new Envelope([key]).seal('a/b', Buffer.from('content')))
    expect(object.toString('latin1', 0, 35)).to.equal(`quorate archive 2\n\x10${keyId}`)
    const objectKey = Buffer.from(hkdfSync('sha256', key, object.subarray(35, 67), 'quorate archive object a/b', 32))
    const decipher = createDecipheriv('aes-256-gcm', objectKey, Buffer.alloc(12)).setAAD(Buffer.from('a/b'))
    const compressed = decipher.setAuthTag(object.subarray(-20, -4)).update(object.subarray(67, -20))
    decipher.final()
    expect(brotliDecompressSync(compressed).toString()).to.equal('content')
  })
})

describe('the key of a backup', () => {
  scenario("is the archive's, unless the call has one, and is needed to read it", async (site) => {
    await using store = await site.open({ encryptionKey: [key, other] })
    await store.kv.put('secret', randomBytes(1000).toString('hex').repeat(100))
    const content = await contentOf(store.kv)
    const file = join(site.directory, 'file')
    const totals = await store.backup(createWriteStream(file))
    const bytes = readFileSync(file)
    expect(totals).to.deep.equal({ entries: 1, bytes: bytes.length, keyId })
    expect(bytes.length).to.be.below(10_000)
    expect(await verify(gzipSync(bytes))).to.include(totals)
    expect(await restoredContent({ from: file, encryptionKey: [other, key] })).to.deep.equal(content)
    await using copy = await openLocal({ location: join(site.directory, 'copy') })
    await expectFailure(copy.restore(file), 'WRONG_KEY', new RegExp(keyId))
    await expectFailure(copy.restore(file, { encryptionKey: other }), 'WRONG_KEY', new RegExp(`${keyId}.*${otherId}`))
    await copy.restore(createReadStream(file), { encryptionKey: key })
    expect(await contentOf(copy.kv)).to.deep.equal(content)
    expect(await store.backup(createWriteStream(file), { encryptionKey: other })).to.include({ keyId: otherId })
    expect(await store.backup(createWriteStream(file), { encryptionKey: false })).to.not.have.property('keyId')
    expect(await restoredContent(file)).to.deep.equal(content)
    expect(await verifyBackup(file, { encryptionKey: key })).to.not.have.property('keyId')
    await until(() => /has not authenticated/.test(site.warnings.join()))
    await expectFailure(verify(Buffer.from('no backup')), 'BAD_BACKUP')
    for (const encryptionKey of [undefined, null, '', true, 'hunter2'] as never[]) {
      const { message } = await expectFailure(
        store.backup(createWriteStream(file), { encryptionKey }),
        'INVALID_ARGUMENT',
      )
      expect(message).to.not.include('hunter2')
    }
  })

  scenario('is demanded of a client, and of a local store without its archive', async (site) => {
    const file = join(site.directory, 'file')
    const transport = tcp({ listen: '127.0.0.1:0' })
    const archive = { to: site.to, intervalMs: 100, encryptionKey: key }
    await using member = await openNode({ location: join(site.directory, 'a'), transport, bootstrap: true, archive })
    await nextPoint(member)
    expect(await member.cluster.backup(createWriteStream(file))).to.include({ keyId })
    const seeds = member.cluster.nodes().map(({ address }) => address)
    await using client = await openNode({ role: 'client', seeds, transport: tcp() })
    await site.init()
    await site.write('a', { encryptionKey: key })
    await using local = await openLocal({ location: join(site.directory, 'data') })
    for (const store of [client.cluster, local]) {
      await expectFailure(store.backup(createWriteStream(file)), 'WRONG_KEY', new RegExp(keyId))
      expect(await store.backup(createWriteStream(file), { encryptionKey: key })).to.include({ keyId })
      expect(await store.backup(createWriteStream(file), { encryptionKey: false })).to.not.have.property('keyId')
    }
  })

  scenario('is never left unused in the environment', async (site) => {
    const [file, location] = [join(site.directory, 'file'), join(site.directory, 'data')]
    const archive = { to: site.to }
    for (const env of [
      { QUORATE_ARCHIVE_KEY: '' },
      { QUORATE_ARCHIVE_KEY: undefined },
      { QUORATE_ARCHIVE_KEY_FILE: '' },
      { QUORATE_ARCHIVE_ENCRYPTION_KEY: 'a' },
    ])
      await expectFailure(open({ location, archive, env }), 'INVALID_ARGUMENT')
    await withVariable('QUORATE_ARCHIVE_KEY', key.toString('hex'), async () => {
      await expectFailure(site.open(), 'INVALID_ARGUMENT', /QUORATE_ARCHIVE_KEY is set/)
      const member = { location, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true, archive }
      await expectFailure(openNode(member), 'INVALID_ARGUMENT', /QUORATE_ARCHIVE_KEY is set/)
      expect(existsSync(location) || existsSync(site.to)).to.equal(false)
      await using store = await openLocal({ location })
      await expectFailure(store.backup(createWriteStream(file)), 'INVALID_ARGUMENT')
      await store.close()
      await expectFailure(salvageLocal(location, createWriteStream(file)), 'INVALID_ARGUMENT')
      expect(await checkLocal(location)).to.include({ isComplete: true })
      await using confirmed = await site.open({ encryptionKey: false })
      await confirmed.kv.put('public', 'value')
      await confirmed.close()
      expect(await verifyBackup(site.to)).to.include({ entries: 1 })
    })
  })

  scenario('comes from the environment of open in every role, even without an archive', async ({ directory }) => {
    const backUp = (store: Quorate, options?: BackupOptions) =>
      (store instanceof Node ? store.cluster : (store as LocalStore)).backup(
        createWriteStream(join(directory, 'file')),
        options,
      )
    const env = { QUORATE_ARCHIVE_KEY: key.toString('hex') }
    await using local = await open({ location: join(directory, 'local'), env })
    const address = `127.0.0.1:${(await freePorts(1))[0]}`
    await using member = await open({
      location: join(directory, 'member'),
      env: { ...env, QUORATE_BOOTSTRAP: `a=${address}`, QUORATE_ID: 'a' },
    })
    const seeds = { QUORATE_SEEDS: address }
    await using client = await open({ env: { ...env, ...seeds } })
    for (const store of [local, member, client]) expect(await backUp(store)).to.include({ keyId })
    await using keyless = await open({ env: { ...seeds, QUORATE_ARCHIVE_KEY_FILE: join(directory, 'missing') } })
    await expectFailure(backUp(keyless), 'INVALID_ARGUMENT', /QUORATE_ARCHIVE_KEY_FILE cannot be read/)
    expect(await backUp(keyless, { encryptionKey: other })).to.include({ keyId: otherId })
  })

  scenario('comes from the environment for every command', async ({ directory }) => {
    await using store = await openLocal({ location: join(directory, 'data') })
    await store.kv.put('secret', 'value')
    await store.close()
    const transport = tcp({ listen: '127.0.0.1:0' })
    await using member = await openNode({ location: join(directory, 'member'), transport, bootstrap: true })
    await member.kv.put('secret', 'value')
    await member.close()
    const { out, error } = await shell(
      directory,
      `echo ${key.toString('hex')} >key; export QUORATE_ARCHIVE_KEY_FILE=key
      quorate key-id
      quorate backup a --local data; quorate salvage data b; quorate recover member --to c | tail -1
      quorate backup - --local data | gzip | quorate verify -
      quorate restore - --local new <c
      quorate restore - --prefix '' --range '{"gte":"s"}' --dry-run --local new <c
      quorate export - --local new; echo $?; quorate export - --local new --unencrypted | cat
      quorate backup clear --local data --unencrypted; quorate verify clear; echo $?
      grep -l secret a b c clear
      unset QUORATE_ARCHIVE_KEY_FILE; quorate verify a; echo $?`,
    )
    const named = `1 entries, \\d+ bytes.*, encrypted with the key ${keyId}`
    const lines = [
      keyId,
      `a: ${named}`,
      `b: ${named}; no key is lost`,
      `c: ${named}`,
      `standard input is intact: ${named}`,
    ]
    lines.push(
      '.* restored',
      '.* 1 unchanged, .*',
      '2',
      '.*"secret".*',
      'clear: 1 entries, \\d+ bytes',
      'clear is intact: .*',
      '0',
      'clear',
      '1',
    )
    expect(out, error).to.match(new RegExp(`^${lines.join('\n')}\n$`))
    expect(error).to.match(
      new RegExp(`--unencrypted.*is unencrypted.*${keyId}: give that key in .* QUORATE_ARCHIVE_KEY`, 's'),
    )
  })
})

describe('an encrypted archive of a cluster that is upgraded', () => {
  scenario('is continued by a member of the last release, and by this build again', async (site, context) => {
    const old = await releasedBuild(context, releaseCommits[lastRelease])
    const source = { from: site.to, encryptionKey: key }
    const archive = { to: site.to, intervalMs: 100, encryptionKey: key }
    await ProxiedCluster.run(['a', 'b', 'c'], async (cluster) => {
      const [a] = await Promise.all([
        cluster.start('a', currentBuild, { archive }),
        cluster.start('b'),
        cluster.start('c', old),
      ])
      await a.kv.put('early', '1')
      await nextPoint(a)
      expect(statusOf(a).archiver).to.equal('a')
      expect((await old.verifyBackup(source)).entries).to.be.above(0)
      await cluster.stop('c')
      const taker = await cluster.start('c', old, { archive })
      await cluster.stop('a')
      await taker.kv.put('between', '2')
      await until(() => statusOf(taker).archiver === 'c', 'the takeover', 60_000)
      await nextPoint(taker)
      expect(statusOf(taker)).to.include({ error: null, lastGap: null })
      expect(await restoredContent(source)).to.deep.equal(await contentOf(taker.kv))
      await cluster.start('a')
      await cluster.stop('c')
      const c = await cluster.start('c', currentBuild, { archive })
      await c.kv.put('late', '3')
      await nextPoint(c)
      expect(readdirSync(site.to)).to.have.length(1)
      expect(await restoredContent(source)).to.deep.equal(await contentOf(c.kv))
    })
  })
})

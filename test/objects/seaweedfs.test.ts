/** Tests object storage, the commands and archives against a real S3 server. */
import { randomBytes } from 'node:crypto'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { inspect } from 'node:util'
import { expect } from 'chai'
import { createInitFile } from '../../src/engine/directory/directory.js'
import { openLocal, openNode } from '../../src/index.js'
import { partBytes, S3File, S3Store } from '../../src/objects/s3.js'
import { tcp } from '../../src/transport/tcp.js'
import { contentOf, expectFailure, nextPoint, scenario, statusOf } from '../backup/archive/support.js'
import { main, shell } from '../command/support.js'
import { killChild, spawnChild } from '../support/child.js'
import { failureOf, until } from '../support/conditions.js'
import { freePorts } from '../support/directories.js'
import { credentials, type S3Server, startS3 } from '../support/s3-server.js'

describe('SeaweedFS', () => {
  const { signal } = new AbortController()
  let server: S3Server
  before(async () => {
    server = await startS3()
  })
  after(() => server?.close())
  const run = (directory: string, script: string) =>
    shell(
      directory,
      `set -e; export ${Object.entries(server.environment)
        .map((pair) => pair.join('='))
        .join(' ')}; ${script}`,
    )

  it('stores, lists and deletes objects with odd names, and lists several pages', async () => {
    const store = new S3Store('s3://backups/a b+c%20&é', server.options)
    const odd = ['a b', 'a+b', '100%', 'a%2Fb', '?#&=', `<>"'`, '(*)!~', '日本語🙂', 'a;b,c:d@e$', '...']
    const names = [...odd, ...Array.from({ length: 1000 }, (_, at) => `${at}`)]
    for (let at = 0; at < names.length; at += 20)
      await Promise.all(names.slice(at, at + 20).map((name) => store.put(`d +/${name}`, Buffer.from(name), signal)))
    expect(await store.list('', signal)).to.deep.equal(['d +/'])
    expect(await store.list('d +/', signal)).to.deep.equal(names.sort())
    for (const name of odd) {
      expect(`${await store.get(`d +/${name}`, signal)}`).to.equal(name)
      await store.delete(`d +/${name}`, signal)
      expect(await store.get(`d +/${name}`, signal)).to.equal(undefined)
    }
  })

  it('replaces a large object only with a complete one, and notices that during a download', async () => {
    const file = new S3File('s3://backups/large', server.options)
    const content = randomBytes(partBytes(0) + 1024 * 1024)
    await pipeline([content], file.createWriteStream())
    async function* broken() {
      yield* [content, content]
      throw new Error('broken')
    }
    expect(await failureOf(pipeline(broken, file.createWriteStream()))).to.have.property('message', 'broken')
    expect(content.equals(await buffer((await file.download(signal))!))).to.equal(true)
    const begun = await file.download(signal)
    await pipeline([content.subarray(1)], file.createWriteStream())
    await expectFailure(buffer(begun!), 'UNAVAILABLE', /changed/)
  })

  scenario('serves backup, verify, restore and export', async ({ directory }) => {
    await using store = await openLocal({ location: join(directory, 'data') })
    for (let at = 0; at < 10; at++) await store.kv.put(`${at}`, randomBytes(1_000_000))
    await store.close()
    const url = 's3://backups/monday'
    const { code, out, error } = await run(
      directory,
      `quorate backup ${url} --local data; quorate verify ${url}; quorate restore ${url} --local new
      quorate export ${url}.jsonl --local new; quorate export original.jsonl --local data`,
    )
    expect({ code, error }).to.deep.equal({ code: 0, error: '' })
    expect(out.match(/10 entries/g)).to.have.length(3)
    const exported = await new S3Store('s3://backups', server.options).get('monday.jsonl', signal)
    expect(readFileSync(join(directory, 'original.jsonl')).equals(exported!)).to.equal(true)
    for (const [command, message] of Object.entries({
      [`AWS_SECRET_ACCESS_KEY=wrong quorate backup ${url} --local data`]: /SignatureDoesNotMatch.*NOT_ALLOWED/,
      [`quorate backup ${url} --local absent`]: /no local store/,
      'quorate restore s3://backups/tuesday --local other': /does not exist/,
    }))
      expect((await run(directory, command)).error).to.match(message)
    expect(readdirSync(directory).sort()).to.deep.equal(['data', 'new', 'original.jsonl'])
  })

  scenario(
    "gets credentials from a function for the engine's thread, which stores and shows no secret",
    async ({ directory }) => {
      let secretAccessKey = 'dummy-wrong'
      const s3 = { ...server.options, credentials: async () => ({ ...credentials, secretAccessKey }) }
      const [to, encryptionKey] = ['s3://backups/threaded', randomBytes(32).toString('hex')]
      const base = (name: string) => ({
        location: join(directory, name),
        transport: tcp({ listen: '127.0.0.1:0' }),
        thread: true,
      })
      // The wrong key cannot list the archive either.
      await createInitFile(join(directory, 'a'))
      await using node = await openNode({ ...base('a'), bootstrap: true, archive: { to, s3, encryptionKey } })
      await node.kv.put('a', '1')
      await until(() => /SignatureDoesNotMatch/.test(`${statusOf(node).error}`))
      secretAccessKey = credentials.secretAccessKey
      await nextPoint(node)
      await using restored = await openNode({
        ...base('b'),
        bootstrap: { restoreFrom: { from: to, s3, encryptionKey } },
      })
      await restored.ready()
      expect(await contentOf(restored.kv)).to.deep.equal(await contentOf(node.kv))
      expect(inspect(node.status(), { depth: null })).not.to.match(new RegExp(`dummy|${encryptionKey}`))
      await Promise.all([node.close(), restored.close()])
      expect(await shell(directory, `grep -rlF -e dummy -e ${encryptionKey} a b`)).to.include({ code: 1, out: '' })
    },
  )

  scenario('holds the archive of quorate serve, from which another one starts after a kill', async ({ directory }) => {
    writeFileSync(join(directory, 'key'), `\ufeff${randomBytes(32).toString('hex')}\r\n`, 'utf16le')
    const env = { ...process.env, ...server.environment, QUORATE_ARCHIVE_KEY_FILE: 'key' }
    const url = 's3://backups/served'
    const serve = async (id: string, ...flags: string[]) => {
      const seeds = [`127.0.0.1:${(await freePorts(1))[0]}`]
      const words = [main, 'serve', '--bootstrap', `${id}=${seeds[0]}`, ...flags]
      const child = spawnChild(process.execPath, words, { cwd: directory, env, stdio: 'ignore' })
      const client = await openNode({ role: 'client', transport: tcp(), seeds, requestTimeoutMs: 60_000 })
      return { client, child, [Symbol.asyncDispose]: () => client.close().finally(() => killChild(child)) }
    }
    await using first = await serve('a', '--archive', url)
    await first.client.kv.put('greeting', 'hello')
    const writtenAtMs = Date.now()
    const isStored = async () => {
      await first.client.kv.put('~tick', '')
      const [nowMs, { archive }] = [Date.now(), await first.client.clusterStatus()]
      return Boolean(archive?.lastPointAtMs) && nowMs - archive!.ageMs > writtenAtMs
    }
    await until(isStored, 'a point', 90_000, 200)
    await killChild(first.child)
    expect(await run(directory, `quorate verify ${url}`))
      .to.include({ code: 1 })
      .and.have.property('out')
      .match(/QUORATE_ARCHIVE_KEY/)
    expect((await run(directory, `QUORATE_ARCHIVE_KEY_FILE=key quorate verify ${url}`)).out).to.match(
      /restorable from.*is intact/s,
    )
    await using second = await serve('b', '--restore', url, '--restore-at', new Date().toISOString())
    expect(await second.client.kv.view('', 'text').get('greeting')).to.include({ value: 'hello' })
  })
})

/** Tests that `open` and the commands honour each setting or refuse it, before they create anything. */
import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { createWriteStream, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../../scripts/workspace.js'
import { InvalidArgumentError, type LocalStore, open, openLocal, openNode, verifyBackup } from '../../../src/index.js'
import { credentialVariables, serveOptions, variableOf } from '../../../src/node/environment/setting-table.js'
import { settingsOf } from '../../../src/node/environment/settings.js'
import { checkVariables } from '../../../src/node/environment/variable-checks.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { tcp } from '../../../src/transport/tcp.js'
import { allCommands, inProcess } from '../../command/in-process.js'
import { failureOf, until } from '../../support/conditions.js'

const secret = `hush${'m'.repeat(40)}`
const unexpanded = {
  '"/volume/a"': /has quotes/,
  "'/volume/a'": /has quotes/,
  '“/volume/a”': /has quotes/,
  'volume/"a"/b': /has quotes/,
  '$VOLUME/a': /not expanded/,
  'volume/${ID}': /not expanded/,
  'volume/$(POD_NAME)': /not expanded/,
  '%DATA%\\a': /not expanded/,
  'volume/{{ id }}': /not expanded/,
  '~': /"~"/,
  '~/a': /"~"/,
  '~ada/a': /"~"/,
}

describe('a setting', () => {
  const cwd = process.cwd()
  let directory: string
  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    process.chdir(directory)
  })
  afterEach(() => {
    process.chdir(cwd)
    rmSync(directory, { recursive: true })
  })

  async function expectRefusal(opening: Promise<unknown>, ...patterns: RegExp[]): Promise<void> {
    const error = await failureOf(opening)
    expect(error).to.be.instanceOf(InvalidArgumentError)
    for (const pattern of patterns) expect(String(error)).to.match(pattern).and.not.include('hush')
    expect(readdirSync(directory)).to.deep.equal([])
  }

  it('is refused if it is empty, except the cluster id and the zone', async () => {
    const names = [...Object.keys(serveOptions), 'role', 'leveldb', 'archive-key', 'archive-key-file']
    const needed = names.filter((name) => name !== 'cluster-id' && name !== 'zone').map(variableOf)
    for (const name of [...needed, ...credentialVariables])
      for (const value of ['', ' \r', undefined])
        await expectRefusal(open({ env: { [name]: value } }), new RegExp(`${name} is empty`))
    const env = { QUORATE_CLUSTER_ID: '', QUORATE_ZONE: '' }
    await using _local = await open({ location: 'local', env })
    const transport = new MemoryNetwork().transport('a')
    await using member = await open({ transport, env: { ...env, QUORATE_BOOTSTRAP: 'a=a' } })
    await member.ready()
  })

  it('is checked by every command, but not by the help', async () => {
    for (const [name, command] of Object.entries(allCommands)) {
      const env = { QUORATE_SECRET_FILE: '' }
      const { code, error } = await inProcess(directory, [name, ...Array(command.arguments).fill('a')], env)
      expect([code, error.split(';')[0]], name).to.deep.equal([
        2,
        `quorate ${name}: QUORATE_SECRET_FILE is empty: give it a value, or remove the variable (INVALID_ARGUMENT)`,
      ])
    }
    expect(await inProcess(directory, ['get', '--help'], { QUORATE_SEEDS: '' })).to.include({ code: 0 })
    const { error } = await inProcess(directory, ['get', 'a', '--local', 'b'], { QUORATE_ARCHIVE_RETENTION_DAYS: '9' })
    expect(error).to.match(/Unknown .*_DAYS.*QUORATE_ARCHIVE_RETENTION_MS/)
  })

  it('is refused if it is a path that no shell has expanded', async () => {
    for (const [path, problem] of Object.entries(unexpanded)) {
      for (const name of ['DATA', 'ARCHIVE', 'RESTORE', 'ZONE', 'SECRET_FILE', 'ARCHIVE_KEY_FILE'])
        await expectRefusal(open({ env: { [`QUORATE_${name}`]: path } }), new RegExp(`QUORATE_${name} has`), problem)
      for (const options of [{ location: path }, { location: 'data', archive: { to: path } }]) {
        await expectRefusal(open({ ...options, env: {} }), problem)
        await expectRefusal(openLocal(options), problem)
        const transport = new MemoryNetwork().transport('a')
        await expectRefusal(openNode({ ...options, transport, bootstrap: true }), problem)
      }
      expect((await inProcess(directory, ['init', path])).error).to.match(problem)
      expect(() => settingsOf({ bootstrap: 'a', data: path }, {}, false)).to.throw(
        new RegExp(`--data .*${problem.source}`),
      )
    }
    await expectRefusal(open({ env: { QUORATE_ARCHIVE: 's3://backups/$(STAGE)' } }), /not expanded/)
  })

  it('is refused if it is only a reference, which as a secret anybody could guess', async () => {
    const name = 'THE_SECRET_OF_THE_CLUSTER_IN_PRODUCTION'
    for (const reference of ['$(cat /run/secrets/hush-of-the-cluster)', `$${name}`, `%${name}%`, `{{ ${name} }}`]) {
      const env = { QUORATE_ROLE: 'client', QUORATE_SECRET: reference }
      await expectRefusal(open({ env }), /QUORATE_SECRET has a variable that was not expanded/)
    }
  })

  it('is refused as a secret if it is the path of a file, but not if it only begins with a slash', async () => {
    const name = 'the-secret-of-the-cluster-in-production.txt'
    writeFileSync(name, secret)
    const [address] = await freeAddresses(1)
    const envOf = (value: string) => ({ QUORATE_BOOTSTRAP: `a=${address}`, QUORATE_SECRET: value })
    for (const path of [join(directory, name), `./${name}`]) {
      const error = await failureOf(open({ env: envOf(path) }))
      expect(error).to.be.instanceOf(InvalidArgumentError)
      expect(`${error}`).to.include('set QUORATE_SECRET_FILE').and.not.include(name)
    }
    expect(readdirSync(directory)).to.deep.equal([name])
    await using store = await open({ env: envOf(`/${secret}`) })
    expect(await store.kv.put('key', 'value')).to.include({ version: 1 })
  })

  it('is refused if Node.js has misread its line of an environment file', () => {
    const namesIn = (content: string | Buffer) => {
      writeFileSync('settings', content)
      const program = ['--env-file=settings', '--print', 'JSON.stringify(process.env)']
      return JSON.parse(execFileSync(process.execPath, program, { env: {}, encoding: 'utf8' }))
    }
    const lines = ['set QUORATE_ARCHIVE', 'ENV NODE_ENV', '  - AWS_REGION', '$env:QUORATE_ID', '"QUORATE_DATA"']
    const misread = Object.keys(namesIn(lines.map((line) => `${line}=a\n`).join('')))
    expect(misread).to.have.length(lines.length)
    for (const name of misread) expect(() => checkVariables({ [name]: 'a' }), name).to.throw('has other text before it')
    const wide = Buffer.from('\uFEFFQUORATE_ARCHIVE=a\r\n', 'utf16le')
    expect(() => checkVariables(namesIn(wide))).to.throw('in UTF-16')
    const clean = namesIn('export QUORATE_ARCHIVE=a\n# QUORATE_ID=b\nMY_AWS_ID=c\nmy.AWS_ID=c\nset OTHER=d\n')
    expect(clean).to.include({ QUORATE_ARCHIVE: 'a' })
    expect(() => checkVariables(clean)).not.to.throw()
  })

  it('is refused if an environment file has garbled it', async () => {
    for (const name of ['QUORATE_ARCHIVE', 'NODE_ENV', 'AWS_ENDPOINT_URL'])
      await expectRefusal(
        open({ env: { [`\uFEFF${name}`]: 'a' } }),
        new RegExp(`${name} begins with a byte order mark`),
      )
    await expectRefusal(open({ env: { QUORATE_DATA: './data # the volume' } }), /QUORATE_DATA has a comment/)
    for (const word of ['true', 'False', 'undefined'])
      await expectRefusal(open({ env: { QUORATE_ARCHIVE: word } }), /QUORATE_ARCHIVE is not a switch/)
    const env = { QUORATE_ROLE: 'client', QUORATE_SECRET: '`cat /run/secrets/hush-of-the-cluster`' }
    await expectRefusal(open({ env }), /QUORATE_SECRET has quotes/)
    await expectRefusal(open({ env: { NODE_ENV: '"production"' } }), /NODE_ENV is production/)
    await expectRefusal(open({ env: { QUORATE_ARCHIVE: 'file:///a', AWS_REGION: 'other' } }), /Expected a path/)
  })

  it('may be a path with other uses of those characters, or any secret', async () => {
    for (const path of ["/home/o'brien", 'C:\\RUNNER~1\\a', '\\\\host\\c$\\a', '50%/100%', 'a~', 'a%20b%20c', '{a}'])
      checkVariables({ QUORATE_DATA: path })
    checkVariables({ QUORATE_SECRET: `~"$a%b%'${secret}`, QUORATE_LOCK_NAME: '$A', QUORATE_LOCK_TOKEN: '1' })
    await using _store = await open({ location: join(directory, '$literal'), env: {} })
    expect(readdirSync(directory)).to.deep.equal(['$literal'])
  })

  it('is refused if it is a credential that a custom transport would not get', async () => {
    for (const name of credentialVariables)
      for (const role of [{ QUORATE_BOOTSTRAP: 'a=a' }, { QUORATE_SEEDS: 'b' }]) {
        const opening = open({ transport: new MemoryNetwork().transport('a'), env: { ...role, [name]: secret } })
        await expectRefusal(opening, new RegExp(`${name} does not protect your own transport`))
      }
  })

  it("is refused if it is another key than that of the program's archive", async () => {
    const [key, other] = [randomBytes(32), randomBytes(32)]
    const archive = { to: 'archive', encryptionKey: key }
    await expectRefusal(open({ archive, env: { QUORATE_ARCHIVE_KEY: other.toString('hex') } }), /differs/)
    await using _store = await open({ archive, env: { QUORATE_ARCHIVE_KEY: key.toString('base64') } })
  })

  it('comes from `env` alone, and is refused there if only the process can have it', async () => {
    const before = process.env
    const key = randomBytes(32).toString('hex')
    process.env = { ...before, NODE_ENV: 'production', QUORATE_SEEDS: '', QUORATE_ARCHIVE_KEY: key }
    try {
      const other = before['QUORATE_LEVELDB'] === 'stock' ? 'quorate' : 'stock'
      await expectRefusal(open({ env: { QUORATE_LEVELDB: other } }), /QUORATE_LEVELDB applies to the whole process/)
      await using store = await open({ env: { QUORATE_ARCHIVE: 'archive' } })
      await store.kv.put('a', 'b')
      const backup = await (store as LocalStore).backup(createWriteStream('backup'))
      expect(backup).to.not.have.property('keyId')
    } finally {
      process.env = before
    }
    expect(await verifyBackup('archive')).to.include({ entries: 1 })
  })

  it('admits no restricted client once the clients file is empty or deleted, even on an open connection', async () => {
    const [address] = await freeAddresses(1)
    const shopSecret = 's'.repeat(40)
    const list = JSON.stringify([{ secret: shopSecret }])
    writeFileSync('clients', list)
    const lines: string[] = []
    const log = (line: string) => lines.push(line)
    const logged = (text: string) => until(() => lines.splice(0).some((line) => line.includes(text)), text)
    const env = { QUORATE_BOOTSTRAP: `a=${address}`, QUORATE_SECRET: secret, QUORATE_CLIENTS_FILE: 'clients' }
    await using member = await open({ env, logger: { info: log, warn: log, error: log } })
    await member.ready()
    const connect = () => openNode({ role: 'client', seeds: [address!], transport: tcp({ secret: shopSecret }) })
    for (const revoke of [() => writeFileSync('clients', ''), () => rmSync('clients')]) {
      await using client = await connect()
      await client.kv.put('tea', 'allowed')
      revoke()
      await logged('restricted clients: 0')
      await failureOf(client.kv.put('tea', 'revoked', { timeoutMs: 500 }))
      expect(await failureOf(connect())).to.include({ code: 'UNAUTHENTICATED' })
      expect(await member.kv.view('', 'text').get('tea')).to.include({ value: 'allowed' })
      writeFileSync('clients', list)
      await logged('restricted clients: 1')
    }
  })
})

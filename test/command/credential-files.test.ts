/** Tests how the commands read and reload their credentials, with real files and one poll at a time. */
import { execFileSync } from 'node:child_process'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { CredentialReloader } from '../../src/node/environment/credential-reloader.js'
import { withVariableHint } from '../../src/node/environment/option-settings.js'
import { settingsOf } from '../../src/node/environment/settings.js'
import type { TcpSecurity } from '../../src/transport/tcp/credentials.js'
import type { TcpOptions } from '../../src/transport/tcp.js'
import { Authority, hasOpenssl, type Issued } from '../support/certificates.js'
import { failureOf } from '../support/conditions.js'
import { notRun } from '../support/not-run.js'

/** By the name of the variable without its prefix. Null deletes the file. */
type Files = Record<string, string | Buffer | null>

const [current, next, shop] = ['c', 'n', 's'].map((letter) => `hush${letter.repeat(40)}`) as [string, string, string]
const tlsFiles = ({ key, cert, ca }: Issued): Files => ({ TLS_KEY: key, TLS_CERT: cert, TLS_CA: ca })

describe('the credential files', () => {
  let directory: string
  let warnings: string[]
  let aheadMs: number
  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    warnings = []
    aheadMs = 0
  })
  afterEach(() => rm(directory, { recursive: true }))

  async function write(files: Files): Promise<void> {
    for (const [name, content] of Object.entries(files))
      await (content === null ? rm(join(directory, name)) : writeFile(join(directory, name), content))
  }

  async function open(files: Files, variables: NodeJS.ProcessEnv = {}, options: TcpOptions = {}) {
    await write(files)
    const paths = Object.fromEntries(Object.keys(files).map((name) => [`QUORATE_${name}`, join(directory, name)]))
    const environment = { ...paths, ...variables }
    const reloader = await CredentialReloader.load({
      environment,
      role: 'member',
      info: () => {},
      warn: (line) => warnings.push(withVariableHint(line, environment)),
      runtime: { ...systemRuntime, nowMs: () => aheadMs, wallClockMs: () => Date.now() + aheadMs },
    })
    const transport = reloader.createTransport(options)
    reloader.warnIfNotFor('a')
    const secure = transport.secure.bind(transport)
    /** Changes the files, and resolves to the settings that the transport has accepted since, if any. */
    return async (changed: Files, polls = 3) => {
      let accepted: TcpSecurity | undefined
      transport.secure = (security) => {
        secure(security)
        accepted = security
      }
      await write(changed)
      for (let count = 0; count < polls; count++) await reloader.poll(transport)
      return accepted
    }
  }

  it('are read as editors and shells save them', async () => {
    const change = await open({ SECRET_FILE: current })
    const windows = `\uFEFF${next}\r\n${current}\r\n`
    const json = `\uFEFF${JSON.stringify([next, current])}\n`
    for (const content of [windows, Buffer.from(windows, 'utf16le'), json, `\n ${next}\t\n\n${current}\n${next}`])
      expect((await change({ SECRET_FILE: content }))?.secret).to.deep.equal([next, current])
    expect(warnings).to.deep.equal([])
  })

  it('leave QUORATE_SECRET its meaning, even with several lines', async () => {
    const wrapped = `${next}\n${current}\n`
    const change = await open({ CLIENTS_FILE: '[]' }, { QUORATE_SECRET: wrapped })
    expect((await change({ CLIENTS_FILE: '[ ]' }))?.secret).to.equal(wrapped)
  })

  it('refuse QUORATE_SECRET beside the file of secrets, whatever its value', async () => {
    for (const secret of [current, next, '']) {
      const error = await failureOf(open({ SECRET_FILE: current }, { QUORATE_SECRET: secret }))
      expect(error).to.include({ code: 'INVALID_ARGUMENT' })
      expect(String(error)).to.include('either QUORATE_SECRET or QUORATE_SECRET_FILE').and.not.include('hush')
    }
  })

  it('are not loaded while they are changing', async () => {
    const change = await open({ SECRET_FILE: current })
    expect(await change({ SECRET_FILE: `${next}\n` }, 1)).to.equal(undefined)
    expect((await change({}, 1))?.secret).to.deep.equal([next])
    expect(warnings.join()).to.include('none of the previous secrets')
  })

  it('change nothing while they are unusable, and cause one warning that quotes no secret', async () => {
    const good = { SECRET_FILE: current, CLIENTS_FILE: '[]' }
    const change = await open(good)
    const cases: [Files, RegExp][] = [
      [{ SECRET_FILE: null }, /QUORATE_SECRET_FILE cannot be read: ENOENT/],
      [{ SECRET_FILE: '\uFEFF\r\n' }, /holds no secret/],
      [{ SECRET_FILE: next.slice(0, 20) }, /`secret` to have at least 32.* QUORATE_SECRET_FILE\]/],
      [{ SECRET_FILE: `${next}\n${current.slice(0, 36)}` }, /truncated/],
      [{ SECRET_FILE: `${next}\n#${current}` }, /Line 2/],
      [{ SECRET_FILE: 'Error: the vault is sealed, try again later' }, /Line 1/],
      [{ SECRET_FILE: Buffer.alloc(45) }, /Line 1/],
      [{ SECRET_FILE: `[${next}]` }, /JSON array/],
      [{ SECRET_FILE: '{"error":"unauthorized","status":401}' }, /Line 1/],
      [{ CLIENTS_FILE: `[{"secret":"${shop}","prefix":""}]` }, /entry 1/],
      [{ CLIENTS_FILE: '[' }, /JSON array/],
      [{ CLIENTS_FILE: `["${shop}"]` }, /entry 1/],
      [{ CLIENTS_FILE: `[{"secret":"${shop}","readonly":true}]` }, /entry 1/],
      [{ CLIENTS_FILE: `[{"secret":"${shop}","prefix":null}]` }, /entry 1/],
      [{ CLIENTS_FILE: `[{"secret":"${current}"}]` }, /`clients` to be unique.* QUORATE_CLIENTS_FILE\]/],
    ]
    for (const [files, message] of cases) {
      expect(await change(files), String(message)).to.equal(undefined)
      expect(warnings).to.have.length(1)
      expect(warnings.pop()).to.match(message).and.not.include('hush')
      await change(good)
    }
  })

  it('prevent the start if they are unusable', async () => {
    expect(String(await failureOf(open({ SECRET_FILE: '' })))).to.include('holds no secret')
    expect(String(await failureOf(open({}, { QUORATE_SECRET_FILE: current }))))
      .to.include('ENOENT')
      .and.not.include('hush')
    expect(String(await failureOf(open({ CLIENTS_FILE: `[{"secret":"${shop}"}]` })))).to.include(
      '`clients` requires `secret`',
    )
  })

  it('revoke a client although the file of secrets is missing, and repeat the warning later', async () => {
    const change = await open({ SECRET_FILE: current, CLIENTS_FILE: `[{"secret":"${shop}"}]` })
    expect(await change({ SECRET_FILE: null, CLIENTS_FILE: '[]' })).to.deep.include({ secret: [current], clients: [] })
    aheadMs = 600_000
    await change({})
    expect(warnings).to.have.length(2)
  })

  it('list no clients if that file is blank or deleted, and a deleted one prevents the start', async () => {
    const listed = { CLIENTS_FILE: `[{"secret":"${shop}"}]` }
    const change = await open({ SECRET_FILE: current, CLIENTS_FILE: '' })
    for (const content of ['\uFEFF \r\n', null]) {
      expect((await change(listed))?.clients).to.have.length(1)
      expect(await change({ CLIENTS_FILE: content }, 1), 'while it may be being replaced').to.equal(undefined)
      expect(await change({})).to.deep.include({ secret: [current], clients: [] })
    }
    expect(warnings).to.have.length(1)
    expect(warnings[0]).to.include('QUORATE_CLIENTS_FILE is missing')
    const start = open({ SECRET_FILE: current }, { QUORATE_CLIENTS_FILE: join(directory, 'CLIENTS_FILE') })
    expect(String(await failureOf(start))).to.include('QUORATE_CLIENTS_FILE cannot be read: ENOENT')
    await change(listed)
    expect(await change({ SECRET_FILE: null, CLIENTS_FILE: null })).to.deep.include({ secret: [current], clients: [] })
  })

  it('may be pipes, which are read once', async () => {
    const path = join(directory, 'pipe')
    execFileSync('mkfifo', [path])
    const [change] = await Promise.all([open({}, { QUORATE_SECRET_FILE: path }), writeFile(path, current)])
    await change({})
    expect(warnings).to.deep.equal([])
  })

  it('keep --insecure-allow-plain, which needs consent beyond loopback', async () => {
    const flags = { bootstrap: 'a', 'insecure-allow-plain': 'true' }
    const change = await open({ SECRET_FILE: current }, {}, settingsOf(flags, {}, true).tcp)
    expect(await change({ SECRET_FILE: next })).to.include({ insecureAllowPlain: true })
    expect(() => settingsOf({ ...flags, listen: '0.0.0.0:1' }, {}, true)).to.throw('Remove --insecure-allow-plain')
  })

  it('replace a certificate only by one that peers would accept', async function () {
    if (!hasOpenssl) notRun(this, 'openssl is not installed')
    const [authority, other] = [new Authority('first'), new Authority('second')]
    try {
      const change = await open(tlsFiles(authority.issue('node:a')))
      const renewed = authority.issue('node:a')
      const cases: [Files, RegExp][] = [
        [{ TLS_CERT: renewed.cert.slice(0, 200) }, /`tls.cert` has no END line.* QUORATE_TLS_CERT\]/],
        [{ TLS_CERT: renewed.cert }, /`tls.key` does not match.* QUORATE_TLS_KEY, QUORATE_TLS_CERT\]/],
        [
          tlsFiles({ ...renewed, ca: other.certificate }),
          /No authority in `tls.ca`.* QUORATE_TLS_CA, QUORATE_TLS_CERT\]/,
        ],
        [tlsFiles(authority.issue('node:b')), /is for "node:b"/],
        [tlsFiles(authority.issue('node:a', { days: -1 })), /valid only from/],
        [tlsFiles(authority.issue('node:a', { fromDays: 0.25 })), /valid only from/],
      ]
      for (const [files, message] of cases) {
        expect(await change(files), String(message)).to.equal(undefined)
        expect(warnings.pop()).to.match(message)
      }
      aheadMs = 7 * 3_600_000
      expect(await change({}), 'once it has become valid').to.have.property('tls')
      expect(warnings).to.deep.equal([])
      await open(tlsFiles(authority.issue('node:b')))
      expect(warnings.pop()).to.include('not for "node:a"')
      const twice = open({ ...tlsFiles(renewed), CLIENTS_FILE: '[{"name":"x","readOnly":true},{"name":"x"}]' })
      expect(String(await failureOf(twice))).to.include('a different "name"')
    } finally {
      authority.close()
      other.close()
    }
  })
})

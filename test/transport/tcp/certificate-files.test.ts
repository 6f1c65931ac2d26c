/** Tests keys and certificates in the forms in which tools write them, and the errors for those that cannot work. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../../src/index.js'
import { type TcpCertificates, tcp } from '../../../src/transport/tcp.js'
import { Authority, hasOpenssl, type Issued } from '../../support/certificates.js'
import { until } from '../../support/conditions.js'
import { notRun } from '../../support/not-run.js'
import { useEndpoints } from '../support/endpoints.js'

const listen = '127.0.0.1:0'

describe('tcp: certificate files', () => {
  const open = useEndpoints()
  const authorities: Authority[] = []
  const create = (...options: ConstructorParameters<typeof Authority>): Authority => {
    authorities.push(new Authority(...options))
    return authorities.at(-1)!
  }
  let root: Authority
  let intermediate: Authority
  let other: Authority
  let a: Issued
  let b: Issued
  before(function () {
    if (!hasOpenssl) notRun(this, 'openssl is not installed')
    root = create('root')
    intermediate = create('intermediate', { parent: root })
    other = create('other')
    a = root.issue('node:a')
    b = root.issue('node:b')
  })
  after(() => {
    for (const authority of authorities) authority.close()
  })

  async function expectToMeet(name: string, ofA: TcpCertificates, ofB: TcpCertificates): Promise<void> {
    const [one, two] = [await open('a', { listen, tls: ofA }), await open('b', { listen, tls: ofB })]
    expect([await one.ask(two), await two.ask(one)], name).to.deep.equal(['full', 'full'])
  }

  /** Expects the caller's error and the server's `onRefused` to name the cause, whichever side dials. */
  async function expectBothToSay(cause: RegExp, ofB: TcpCertificates, ofA: TcpCertificates = a): Promise<void> {
    const [one, two] = [await open('a', { listen, tls: ofA }), await open('b', { listen, tls: ofB })]
    for (const [caller, server] of [
      [one, two],
      [two, one],
    ] as const) {
      expect(await caller.ask(server))
        .to.match(/^UNAUTHENTICATED/)
        .and.match(cause)
      await until(() => server.refusals.length > 0, 'the server reports the refusal')
      expect(server.refusals[0])
        .to.match(/^unauthenticated/)
        .and.match(cause)
      expect(server.transport.counters.framesReceived).to.equal(0)
    }
  }

  it('work in every encoding', async () => {
    const forms: Record<string, (pem: string) => string | Uint8Array> = {
      CRLF: (pem) => pem.replaceAll('\n', '\r\n'),
      'no last line end': (pem) => pem.trim(),
      'a byte order mark': (pem) => Buffer.from(`\uFEFF${pem}`),
      'UTF-16': (pem) => Buffer.from(`\uFEFF${pem}`, 'utf16le'),
      'text around the block': (pem) => `Bag Attributes\n  friendlyName: b\n${pem}# the end\n`,
      indented: (pem) => pem.replace(/^/gm, '    '),
      'escaped line ends': (pem) => pem.replaceAll('\n', '\\n'),
      'one line': (pem) => pem.replaceAll('\n', ' '),
      DER: (pem) => Buffer.from(pem.replace(/-----.*-----/g, ''), 'base64'),
    }
    for (const [name, form] of Object.entries(forms))
      await expectToMeet(name, a, { key: form(b.key), cert: form(b.cert), ca: form(b.ca) })
  })

  it('work as openssl converts them, and in bundles', async () => {
    const der = (pem: string) => root.convert(pem, 'x509 -outform DER')
    const forms: Record<string, Partial<TcpCertificates>> = {
      'a traditional key': { key: root.convert(b.key, 'ec -param_out') + root.convert(b.key, 'ec').toString() },
      'a traditional DER key': { key: root.convert(b.key, 'ec -outform DER') },
      'a certificate with its text': { cert: root.convert(b.cert, 'x509 -text') },
      'a trusted certificate': { ca: root.convert(b.ca, 'x509 -addtrust serverAuth -addtrust clientAuth') },
      'one file for all': { key: b.cert + b.key + b.ca, cert: b.key + b.cert + b.ca },
      'a bundle without line ends between its files': { ca: other.certificate.trim() + b.ca },
      'a bundle of files with byte order marks': { ca: `\uFEFF${other.certificate}\uFEFF${b.ca}` },
      'a bundle of DER files': { ca: Buffer.concat([der(other.certificate), der(b.ca)]) },
      'a bundle with an expired authority': { ca: create('expired', { days: -1 }).certificate + b.ca },
    }
    for (const [name, form] of Object.entries(forms)) await expectToMeet(name, a, { ...b, ...form })
  })

  it('work with an intermediate authority, wherever it is listed', async () => {
    const { key, cert } = intermediate.issue('node:b')
    const [middle, top] = [intermediate.certificate, root.certificate]
    await expectToMeet('a chain', a, { key, cert: cert + middle, ca: top })
    await expectToMeet('a chain from the root down', a, { key, cert: top + middle + cert, ca: top })
    await expectToMeet('in `ca`', { ...a, ca: middle + top }, { key, cert, ca: top + middle })
    await expectToMeet('alone in `ca`', intermediate.issue('node:a'), { key, cert, ca: middle })
  })

  it('of an intermediate authority do not make its root or its siblings trusted', async () => {
    const ofA = intermediate.issue('node:a')
    const sibling = create('sibling', { parent: root })
    const { key, cert } = sibling.issue('node:b')
    const ca = intermediate.certificate
    await expectBothToSay(
      /"root" is not trusted/,
      { key, cert: cert + sibling.certificate + root.certificate, ca },
      ofA,
    )
    await expectBothToSay(/"root" is not trusted/, { ...b, ca }, ofA)
  })

  it('that are unusable are refused with a cause that does not quote their content', () => {
    const passphrase = '-aes256 -passout pass:word'
    const encrypted = /`tls.key` is encrypted with a passphrase/
    const cases: [Partial<TcpCertificates>, RegExp][] = [
      [{ key: root.convert(b.key, `pkey ${passphrase}`) }, encrypted],
      [{ key: root.convert(b.key, `ec ${passphrase}`) }, encrypted],
      [{ key: root.convert(b.key, 'pkcs8 -topk8 -outform DER -passout pass:word') }, encrypted],
      [{ key: a.key }, /`tls.key` does not match the certificate in `tls.cert` \(CN=node:b\)/],
      [{ key: b.cert, cert: b.key }, /`tls.key` to hold .* only: CERTIFICATE/],
      [{ key: root.convert(b.key, 'pkey -pubout') }, /only: PUBLIC KEY/],
      [{ key: b.key.slice(0, 100) }, /`tls.key` has no END line/],
      [{ key: b.key.replace(/\n.*/, '') }, /`tls.key` is corrupt/],
      [{ cert: root.convert(b.key + b.cert, 'pkcs12 -export -passout pass:') }, /`tls.cert` .* PKCS #12/],
      [{ cert: root.convert(b.cert, 'x509 -outform DER').toString() }, /DER that was read as a string/],
      [{ cert: Buffer.from(b.cert).toString('base64') }, /base64 again/],
      [{ cert: '/etc/quorate/node.crt' }, /`tls.cert` .* looks like a path/],
      [{ ca: '\n' }, /`tls.ca` .* is empty/],
      [{ ca: b.ca + other.certificate.replace(/\n.*/, '') }, /certificate 2 of `tls.ca` is corrupt/],
    ]
    const transport = tcp({ tls: a })
    for (const [files, cause] of cases)
      expect(() => transport.secure({ tls: { ...b, ...files } }), String(cause))
        .to.throw(InvalidArgumentError, cause)
        .with.property('message')
        .that.does.not.match(/[\w+/]{40}/)
    expect(transport.certificates()[0]?.subject).to.equal('CN=node:a')
  })

  it('that have expired or are not valid yet are named on both sides', async () => {
    await expectBothToSay(/"node:b" expired on \w+ +\d+/, root.issue('node:b', { days: -1 }))
    await expectBothToSay(/"node:b" is not valid before \w+/, root.issue('node:b', { fromDays: 1, days: 2 }))
    const expired = create('old intermediate', { parent: root, days: -1 })
    const { key, cert } = expired.issue('node:b')
    await expectBothToSay(/"old intermediate" expired on/, { key, cert: cert + expired.certificate, ca: a.ca })
    await expectBothToSay(/"old intermediate" expired on/, expired.issue('node:b'), expired.issue('node:a'))
    await expectBothToSay(
      /"old intermediate" expired on/,
      { key, cert: cert + expired.certificate, ca: expired.certificate },
      { ...expired.issue('node:a'), ca: expired.certificate + a.ca },
    )
    const oldRoot = create('old root', { days: -1 })
    await expectBothToSay(/"old root" expired on/, oldRoot.issue('node:b'), oldRoot.issue('node:a'))
  })

  it('that lack their chain, or have another authority or purpose, are named on both sides', async () => {
    await expectBothToSay(/"intermediate" is not trusted.*append it/, { ...intermediate.issue('node:b'), ca: a.ca })
    await expectBothToSay(/"other" is not trusted/, { ...other.issue('node:b'), ca: a.ca })
    await expectBothToSay(
      /serverAuth and clientAuth/,
      root.issue('node:b', { extension: 'extendedKeyUsage=codeSigning' }),
    )
  })

  it('of a listed client are not accepted as those of a node', async () => {
    const caller = await open('a', { listen, tls: a, clients: [{ name: 'b' }] })
    const server = await open('b', { listen, tls: root.issue('client:b') })
    expect(await caller.ask(server)).to.match(/^UNAUTHENTICATED: .*it is not a node/)
  })

  it('that have expired are named although plaintext was tried too', async () => {
    const caller = await open('b', { tls: root.issue('node:b', { days: -1 }), insecureAllowPlain: true })
    expect(await caller.ask(await open('a', { listen, tls: a }))).to.match(/^UNAUTHENTICATED: .*"node:b" expired/)
  })
})

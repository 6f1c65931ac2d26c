/**
 * Reads keys and certificates in the forms in which tools write them: PEM or DER, one or many to a file, with a byte
 * order mark, CRLF line ends, indentation, escaped line ends or text around the PEM blocks.
 *
 * Invariant: an error names the option and the cause, and never quotes the input, which may hold a private key.
 */
import { createPrivateKey, type KeyObject, X509Certificate } from 'node:crypto'
import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'

/** A certificate, and its PEM block in the form that OpenSSL reads. */
export interface Certificate {
  readonly x509: X509Certificate
  readonly pem: string
}

interface Block {
  readonly label: string
  readonly body: string
}

type File = string | Uint8Array

const certificateLabel = /^(?:TRUSTED |X509 )?CERTIFICATE$/

/** Returns the certificates of a file, at least one. `option` names the file in errors. Throws InvalidArgumentError. */
export function readCertificates(file: File, option: string): Certificate[] {
  const bytes = Buffer.from(toBytes(file))
  const all = blocksOf(bytes, option)
  const blocks = all.filter(({ label }) => certificateLabel.test(label))
  if (blocks.length === 0) {
    const certificates = all.length === 0 ? derCertificates(bytes) : undefined
    if (certificates !== undefined) return certificates
    throw new InvalidArgumentError(`Expected ${option} to hold a PEM or DER certificate, ${whatItHolds(bytes, all)}`)
  }
  return blocks.map((block, index) => {
    const pem = toPem(block.label, derOf(block))
    const x509 = attempt(() => new X509Certificate(pem))
    if (x509 === undefined)
      throw new InvalidArgumentError(`PEM certificate ${index + 1} of ${option} is corrupt: copy the file again`)
    return { x509, pem }
  })
}

/** Returns the private key of a file. `option` names the file in errors. Throws InvalidArgumentError. */
export function readPrivateKey(file: File, option: string): KeyObject {
  const bytes = Buffer.from(toBytes(file))
  const all = blocksOf(bytes, option)
  const block = all.find(({ label }) => /^(?!OPENSSH).*PRIVATE KEY$/.test(label))
  const encrypted = `${option} is encrypted with a passphrase: decrypt it with \`openssl pkey -in FILE -out NEW_FILE\``
  if (block !== undefined) {
    if (block.label.startsWith('ENCRYPTED') || block.body.includes('4,ENCRYPTED'))
      throw new InvalidArgumentError(encrypted)
    const key = attempt(() => createPrivateKey(toPem(block.label, derOf(block))))
    if (key === undefined) throw new InvalidArgumentError(`The PEM block of ${option} is corrupt: copy the file again`)
    return key
  }
  for (const type of ['pkcs8', 'sec1', 'pkcs1'] as const)
    try {
      return createPrivateKey({ key: bytes, format: 'der', type })
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ERR_MISSING_PASSPHRASE') throw new InvalidArgumentError(encrypted)
    }
  throw new InvalidArgumentError(`Expected ${option} to hold a PEM or DER private key, ${whatItHolds(bytes, all)}`)
}

export function toPem(label: string, der: Buffer): string {
  return `-----BEGIN ${label}-----\n${der.toString('base64').replace(/.{1,64}/g, '$&\n')}-----END ${label}-----\n`
}

function blocksOf(bytes: Buffer, option: string): Block[] {
  // Windows PowerShell writes UTF-16. Environment files and JSON documents escape line ends.
  const isUtf16 = bytes[0] === 0xff && bytes[1] === 0xfe
  const text = bytes.toString(isUtf16 ? 'utf16le' : 'latin1').replace(/\\[nr]/g, '\n')
  return text
    .split('-----BEGIN ')
    .slice(1)
    .map((part, index) => {
      const [, label, body] = /^([A-Z0-9 ]{1,40})-----(.*)-----END \1-----/s.exec(part) ?? []
      if (label === undefined || body === undefined)
        throw new InvalidArgumentError(`PEM block ${index + 1} of ${option} has no END line: the file is truncated`)
      return { label, body }
    })
}

/** Decoding skips the white space in the body. */
function derOf({ body }: Block): Buffer {
  return Buffer.from(body, 'base64')
}

/** Returns undefined unless the bytes consist of one or more DER certificates. */
function derCertificates(bytes: Buffer): Certificate[] | undefined {
  const certificates: Certificate[] = []
  let rest = bytes
  do {
    const x509 = attempt(() => new X509Certificate(rest))
    if (x509 === undefined) return undefined
    certificates.push({ x509, pem: x509.toString() })
    rest = rest.subarray(x509.raw.length)
  } while (rest[0] === 0x30)
  return certificates
}

/** The DER encoding of the object identifier 1.2.840.113549.1.7, which both PKCS #7 and PKCS #12 files contain. */
const pkcs7Identifier = Buffer.from('2a864886f70d0107', 'hex')

/** Completes the sentence of an error about a file that lacks the expected content. */
function whatItHolds(bytes: Buffer, blocks: readonly Block[]): string {
  const text = bytes.toString().trim()
  if (blocks.length > 0) return `but it holds only: ${[...new Set(blocks.map(({ label }) => label))].join(', ')}`
  if (text === '') return 'but it is empty'
  if (bytes.includes(pkcs7Identifier))
    return 'but it is a PKCS #12 or PKCS #7 file: convert it to PEM with `openssl pkcs12` or `openssl pkcs7`'
  if (text.startsWith('LS0tLS1CRUdJTi')) return 'but it is PEM that was encoded in base64 again: decode it'
  if (/^.{1,255}\.\w{2,4}$|^\.{0,2}\/.{1,255}$/.test(text))
    return 'but it looks like a path: pass the contents of the file'
  if (bytes[0] === 0x30 && text.includes('\uFFFD'))
    return 'but it is other binary data, or DER that was read as a string'
  return 'but it has no "-----BEGIN" line and is not DER'
}

function attempt<T>(parse: () => T): T | undefined {
  try {
    return parse()
  } catch {
    return undefined
  }
}

/** A certificate authority for tests, which runs openssl in a temporary directory. */
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

export const hasOpenssl = spawnSync('openssl', ['version']).status === 0

const newKey = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes']
const dayMs = 86_400_000

/** `openssl ca` is the only command of OpenSSL 3.0 that sets both ends of the validity. */
const configuration = `[ca]
default_ca = tests
[tests]
database = index.txt
new_certs_dir = .
rand_serial = yes
unique_subject = no
default_md = sha256
policy = policy
[policy]
commonName = supplied
`

export interface IssueOptions {
  /** The end of the validity, in days from now. With 0 or less, the certificate has already expired. */
  readonly days?: number
  /** The start of the validity, in days from now. */
  readonly fromDays?: number
  /** An X.509 extension in the syntax of openssl, such as `extendedKeyUsage=serverAuth`. */
  readonly extension?: string
}

export interface Issued {
  readonly key: string
  readonly cert: string
  readonly ca: string
}

export class Authority {
  readonly certificate: string
  readonly #directory = mkdtempSync(join(tmpdir(), 'quorate-authority-'))

  /**
   * `name` must be unique, because OpenSSL looks up a certificate's issuer by name. With `parent`, the authority is an
   * intermediate one.
   */
  constructor(name: string, { parent, days = 2 }: { readonly parent?: Authority; readonly days?: number } = {}) {
    this.#write('ca.cnf', configuration)
    this.#write('index.txt', '')
    const options = { days, extension: 'basicConstraints=critical,CA:TRUE' }
    const { key, cert } =
      parent === undefined
        ? this.#sign(name, options, ['-selfsign', '-keyfile', 'end.key'])
        : parent.issue(name, options)
    this.#write('ca.key', key)
    this.#write('ca.crt', cert)
    this.certificate = cert
  }

  /** Issues a certificate. `cert` holds no chain, and `ca` is this authority alone. */
  issue(commonName: string, options: IssueOptions = {}): Issued {
    return { ...this.#sign(commonName, options, ['-cert', 'ca.crt', '-keyfile', 'ca.key']), ca: this.certificate }
  }

  /** Runs an openssl command on `input`, and returns its output. */
  convert(input: string, command: string): Buffer {
    this.#write('input.pem', input)
    return this.#openssl(...command.split(' '), '-in', 'input.pem')
  }

  #sign(commonName: string, options: IssueOptions, signer: readonly string[]): { key: string; cert: string } {
    const { days = 1, fromDays = -10, extension = 'basicConstraints=CA:FALSE' } = options
    const date = (offsetDays: number): string =>
      new Date(Date.now() + offsetDays * dayMs - 1000).toISOString().replace(/[-:T]|\.\d+/g, '')
    this.#write('end.ext', extension)
    this.#openssl('req', ...newKey, '-keyout', 'end.key', '-out', 'end.csr', '-subj', `/CN=${commonName}`)
    const cert = this.#openssl(
      ...['ca', '-batch', '-notext', '-config', 'ca.cnf', '-in', 'end.csr', '-extfile', 'end.ext', ...signer],
      ...['-startdate', date(fromDays), '-enddate', date(days)],
    )
    return { key: readFileSync(join(this.#directory, 'end.key'), 'utf8'), cert: cert.toString() }
  }

  #openssl(...words: readonly string[]): Buffer {
    return execFileSync('openssl', words, { cwd: this.#directory, stdio: 'pipe' })
  }

  #write(name: string, content: string): void {
    writeFileSync(join(this.#directory, name), content)
  }

  close(): void {
    rmSync(this.#directory, { recursive: true, force: true })
  }
}

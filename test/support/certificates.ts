/** A certificate authority for tests, which runs openssl in a temporary directory. */
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { TcpCertificates } from '../../src/transport/tcp.js'

export const hasOpenssl = spawnSync('openssl', ['version']).status === 0

const newKey = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes']

export class Authority {
  readonly certificate: string
  readonly #directory = mkdtempSync(join(tmpdir(), 'quorate-authority-'))

  /** `name` must be unique, because OpenSSL looks up a certificate's issuer by name. */
  constructor(name: string) {
    this.#openssl(
      'req',
      '-x509',
      ...newKey,
      '-keyout',
      'ca.key',
      '-out',
      'ca.crt',
      '-subj',
      `/CN=${name}`,
      '-days',
      '2',
    )
    this.certificate = this.#read('ca.crt')
  }

  #openssl(...words: readonly string[]): void {
    execFileSync('openssl', words, { cwd: this.#directory, stdio: 'pipe' })
  }

  #read(name: string): string {
    return readFileSync(join(this.#directory, name), 'utf8')
  }

  /** Issues a certificate. With `days: 0` it is already expired. */
  issue(commonName: string, { days = 1 }: { readonly days?: number } = {}): TcpCertificates {
    this.#openssl('req', ...newKey, '-keyout', 'end.key', '-out', 'end.csr', '-subj', `/CN=${commonName}`)
    const signed = ['-CA', 'ca.crt', '-CAkey', 'ca.key', '-CAcreateserial', '-days', String(days)]
    this.#openssl('x509', '-req', '-in', 'end.csr', '-out', 'end.crt', ...signed)
    return { key: this.#read('end.key'), cert: this.#read('end.crt'), ca: this.certificate }
  }

  close(): void {
    rmSync(this.#directory, { recursive: true, force: true })
  }
}

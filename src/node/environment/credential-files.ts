/**
 * Reads the credentials that the environment names: a secret, a file of secrets, certificates, and a node's restricted
 * clients. They have no flags, because other users of the machine can see command lines.
 *
 * Invariants:
 * 1. The environment alone decides whether there are credentials. No content of a file turns authentication off.
 * 2. An error quotes neither a file nor its path, because a secret may have been put in the place of either.
 */
import { readFile, stat } from 'node:fs/promises'
import { isAbsolute } from 'node:path'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import type { TcpClient, TcpSecurity } from '../../transport/tcp/credentials.js'
import { certificateFiles } from './setting-table.js'

export const secretFile = 'QUORATE_SECRET_FILE'
export const clientsFile = 'QUORATE_CLIENTS_FILE'
const maxFileBytes = 16 * 1024 * 1024

/** By variable: the content of its file, or the reason why it cannot be read. */
export type FileContents = ReadonlyMap<string, Buffer | string>

export class CredentialFiles {
  readonly #secret: string | undefined
  readonly #paths = new Map<string, string>()
  /** The content of pipes, such as a shell's `<(…)`, which can be read only once. */
  readonly #piped = new Map<string, Buffer>()
  #hasRead = false

  /** Only a node has clients, but commands may share its environment. */
  constructor(environment: NodeJS.ProcessEnv, role: 'member' | 'client') {
    this.#secret = environment['QUORATE_SECRET']
    for (const name of [secretFile, ...certificateFiles, ...(role === 'member' ? [clientsFile] : [])])
      if (environment[name] !== undefined) this.#paths.set(name, environment[name])
    if (this.#secret !== undefined && this.#paths.has(secretFile))
      throw new InvalidArgumentError(`Expected either QUORATE_SECRET or ${secretFile}, but not both: unset one of them`)
    const missing = certificateFiles.filter((name) => !this.#paths.has(name))
    if (missing.length > 0 && missing.length < certificateFiles.length)
      throw new InvalidArgumentError(`${missing[0]} is not set: TLS needs all of ${certificateFiles.join(', ')}`)
  }

  /** Rejects with InvalidArgumentError if QUORATE_SECRET names a file, because anybody could guess that path. */
  async checkSecret(): Promise<void> {
    const secret = this.#secret ?? ''
    // Other secrets are not passed to the file system, whose calls may be traced.
    if ((isAbsolute(secret) || secret.startsWith('.')) && (await stat(secret).catch(() => undefined)))
      throw new InvalidArgumentError(`QUORATE_SECRET is the path of a file: set ${secretFile} to that path instead`)
  }

  /** Reads every file by its path, and so follows symbolic links that have been replaced. */
  async read(): Promise<FileContents> {
    const contents = new Map<string, Buffer | string>()
    for (const [name, path] of this.#paths)
      contents.set(name, this.#piped.get(name) ?? (await this.#readFile(name, path)))
    this.#hasRead = true
    return contents
  }

  async #readFile(name: string, path: string): Promise<Buffer | string> {
    try {
      const stats = await stat(path)
      if (stats.size > maxFileBytes) return `it has more than ${maxFileBytes} bytes`
      if (!stats.isFile() && this.#hasRead) return 'it is no longer a regular file'
      const content = await readFile(path)
      if (!stats.isFile()) this.#piped.set(name, content)
      return content
    } catch (error) {
      // The path follows the first comma.
      return messageOf(error).split(',')[0]!
    }
  }

  /** Converts the files to the options of `tcp()`. Throws InvalidArgumentError. */
  parse(contents: FileContents): TcpSecurity {
    const [secrets, clients, key, cert, ca] = [secretFile, clientsFile, ...certificateFiles].map((name) => {
      const content = contents.get(name)
      if (typeof content === 'string') throw new InvalidArgumentError(`The file in ${name} cannot be read: ${content}`)
      return content
    })
    const secret = secrets ? parseSecrets(textOf(secrets)) : this.#secret
    return {
      ...(secret !== undefined && { secret }),
      ...(key && cert && ca && { tls: { key, cert, ca } }),
      ...(clients && { clients: parseClients(textOf(clients), key !== undefined) }),
    }
  }
}

/** Windows PowerShell writes UTF-16. The decoder drops a byte order mark. */
function textOf(bytes: Buffer): string {
  return new TextDecoder(bytes[0] === 0xff && bytes[1] === 0xfe ? 'utf-16le' : 'utf-8').decode(bytes)
}

function parseList(text: string, name: string): unknown[] {
  try {
    const list: unknown = JSON.parse(text)
    if (Array.isArray(list)) return list
  } catch {
    // The parser's message quotes the text.
  }
  throw new InvalidArgumentError(`The file in ${name} is not a complete JSON array`)
}

const isString = (value: unknown): value is string => typeof value === 'string'

/** The file has one secret on each line, or is a JSON array, which can hold any secret that QUORATE_SECRET can. */
function parseSecrets(text: string): string[] {
  const secrets = text.trimStart().startsWith('[') ? parseList(text, secretFile) : secretLines(text)
  if (secrets.length === 0) throw new InvalidArgumentError(`The file in ${secretFile} holds no secret`)
  if (!secrets.every(isString)) throw new InvalidArgumentError(`Expected only strings in the array in ${secretFile}`)
  return [...new Set(secrets)]
}

function secretLines(text: string): string[] {
  const lines = text.split(/\r\n?|\n/).map((line) => line.trim())
  // A comment, an unrendered template or a server's error response would be a secret that others can guess.
  const invalid = lines.findIndex((line) => /[^\w+/=.~-]/.test(line))
  if (invalid >= 0)
    throw new InvalidArgumentError(
      `Line ${invalid + 1} of the file in ${secretFile} has a character other than letters, digits and +/=_.~-: remove it, or if it is a secret, write the file as a JSON array of strings`,
    )
  return lines.filter((line) => line !== '')
}

/** An unknown field is an error, like an empty prefix or a repeated name: each could widen permissions. */
function parseClients(text: string, usesCertificates: boolean): TcpClient[] {
  const isValidField = ([name, value]: [string, unknown]): boolean => {
    if (name === 'secret') return !usesCertificates && [value].flat().every(isString)
    if (name === 'readOnly') return typeof value === 'boolean'
    return (name === 'name' || name === 'prefix') && isString(value) && value !== ''
  }
  const clients = (text.trim() === '' ? [] : parseList(text, clientsFile)).map((entry, index): TcpClient => {
    if (typeof entry === 'object' && entry !== null && Object.entries(entry).every(isValidField)) return entry
    throw new InvalidArgumentError(
      `Expected entry ${index + 1} in ${clientsFile} to be an object with only these fields: ${usesCertificates ? '' : '"secret" (one or more strings), '}"name" and "prefix" (strings that are not empty), and "readOnly" (true or false)`,
    )
  })
  if (usesCertificates && new Set(clients.map(({ name }) => name)).size < clients.length)
    throw new InvalidArgumentError(`Expected each entry in ${clientsFile} to have a different "name"`)
  return clients
}

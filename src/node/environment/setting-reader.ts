/**
 * SettingReader parses single settings of `quorate serve` and `open`.
 *
 * Invariant: a flag overrides its variable, and an error names the one that was used.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { parseAddress } from '../../transport/tcp/options.js'
import { archiveKeysOf } from './archive-key.js'
import { type ServeOption, variableOf } from './setting-table.js'
import type { OpenOptions } from './types.js'
import { checkExpanded } from './variable-checks.js'

export type Flags = Readonly<Record<string, string | undefined>>

/** Reads each setting from its flag, or else from its variable. The environment has passed `checkVariables`. */
export class SettingReader {
  /** Undefined for `open`, which has no command line. */
  readonly #flags: Flags | undefined
  readonly environment: NodeJS.ProcessEnv
  /** The option of `open`. It overrides the variable, which may be meant for the commands. */
  readonly transport: OpenOptions['transport']
  #archiveKeys: string | undefined

  constructor(flags: Flags | undefined, environment: NodeJS.ProcessEnv, transport?: OpenOptions['transport']) {
    this.transport = transport
    this.#flags = flags
    this.environment = environment
  }

  get usesTcp(): boolean {
    return (this.transport ?? this.text('transport')) === undefined
  }

  /** The file is read once, because it may be a pipe. */
  get archiveKeys(): string | undefined {
    this.#archiveKeys ??= archiveKeysOf(this.environment)
    return this.#archiveKeys
  }

  /** Reads a setting without which the `dependents` would have no effect. */
  leading(name: ServeOption, ...dependents: ServeOption[]): string | undefined {
    const text = this.text(name)
    const ignored = dependents.find((dependent) => text === undefined && this.text(dependent) !== undefined)
    if (ignored !== undefined) throw new InvalidArgumentError(`${this.label(ignored)} needs ${this.spelling(name)}`)
    return text
  }

  get longDowntime(): 'count' | 'ignore' | undefined {
    const text = this.text('long-downtime')
    if (text === undefined || text === 'count' || text === 'ignore') return text
    throw this.invalid('long-downtime', '"count" or "ignore"')
  }

  isFlag(name: ServeOption): boolean {
    const flag = this.#flags?.[name]
    return flag !== undefined && flag !== this.environment[variableOf(name)]
  }

  get hasCommandLine(): boolean {
    return this.#flags !== undefined
  }

  /** How an error advises a setting that has not been given. */
  spelling(name: ServeOption): string {
    return this.hasCommandLine ? `--${name}` : variableOf(name)
  }

  /** How an error names a setting that has been given. */
  label(name: ServeOption): string {
    return this.isFlag(name) ? `--${name}` : variableOf(name)
  }

  invalid(name: ServeOption, expected: string, value = this.text(name)): InvalidArgumentError {
    return new InvalidArgumentError(`Expected ${this.label(name)} to be ${expected}, got "${value}"`)
  }

  text(name: ServeOption): string | undefined {
    const flag = this.#flags?.[name]?.trim()
    if (flag === '') throw new InvalidArgumentError(`Expected a value for --${name}, got an empty string`)
    if (flag !== undefined) checkExpanded(variableOf(name), `--${name}`, flag)
    return flag ?? (this.environment[variableOf(name)]?.trim() || undefined)
  }

  list(name: ServeOption): string[] | undefined {
    return this.text(name)?.split(/\s*,\s*/)
  }

  integer(name: ServeOption): number | undefined {
    const text = this.text(name)
    if (text !== undefined && !/^[0-9]{1,12}$/.test(text)) throw this.invalid(name, 'an integer')
    return text === undefined ? undefined : Number(text)
  }

  boolean(name: ServeOption): boolean {
    const text = this.text(name) ?? 'false'
    if (!/^(?:true|false|1|0)$/.test(text)) throw this.invalid(name, 'true or false')
    return text === 'true' || text === '1'
  }

  /** Checks an address that the setting contains. A port alone is on 127.0.0.1. */
  toAddress(name: ServeOption, text: string): string {
    // Only a transport knows the form of its addresses.
    if (name !== 'http' && !this.usesTcp) return text
    const address = /^[0-9]+$/.test(text) ? `127.0.0.1:${text}` : text
    try {
      parseAddress(address)
    } catch {
      throw this.invalid(name, 'an address such as 127.0.0.1:7001, or a port', text)
    }
    return address
  }

  address(name: ServeOption): string | undefined {
    const text = this.text(name)
    return text === undefined ? undefined : this.toAddress(name, text)
  }
}

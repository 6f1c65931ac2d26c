/** Tests the flags and variables that the command line adds to the library's messages. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import ts from 'typescript'
import { backupShapes } from '../../src/backup/option-shapes.js'
import { InvalidArgumentError } from '../../src/base/errors.js'
import { optionsNamedIn } from '../../src/base/message-text.js'
import type { Shape } from '../../src/base/options/option-kinds.js'
import { describeError } from '../../src/command/command.js'
import { flagHint, withFlagHint } from '../../src/command/flag-hints.js'
import { jobShapes } from '../../src/mapreduce/api/option-shapes.js'
import { otherFlags, variables } from '../../src/node/environment/option-settings.js'
import { knownVariables } from '../../src/node/environment/setting-table.js'
import { nodeShapes } from '../../src/node/option-shapes.js'
import { cloneError, restoreError } from '../../src/node/thread/cloned-errors.js'
import { transportShapes } from '../../src/transport/option-shapes.js'
import { listSources } from '../support/source-rules.js'
import { allCommands } from './in-process.js'

describe('the options that an error names', () => {
  const error = new InvalidArgumentError('"`key`" in `jq -c` is bad: set `tls.ca`, or `quote: \'"\'` and `columns`')
  const named = [{ name: 'tls.ca' }, { name: 'quote', value: `'"'` }, { name: 'columns' }]

  it('are a property of the error, also in another thread', () => {
    expect(error.namedOptions).to.deep.equal(named)
    expect(restoreError(structuredClone(cloneError(error)))).to.have.deep.property('namedOptions', named)
  })

  it('come between its message and its code on the command line', () => {
    expect(describeError(error, allCommands['run']!.options)).to.equal(
      `${error.message} [command line: QUORATE_TLS_CA, --quote '"', --columns] (INVALID_ARGUMENT)`,
    )
  })

  it("are not looked for in an application's error", () => {
    expect(describeError(new Error('set `columns`'), allCommands['run']!.options)).to.equal('set `columns`')
  })
})

describe('the hint of the command line', () => {
  function hint(command: string, message: string): string {
    const line = withFlagHint(message, allCommands[command]!.options)
    expect(line.slice(0, message.length)).to.equal(message)
    return line.slice(message.length)
  }

  it('has the flags, with values as a shell needs them', () => {
    expect(
      hint('run', "set `headerLine`, `encoding: 'utf-16'`, `separator: ';'`, `columns: ['a', 'b']` or `splitBytes: 9`"),
    ).to.equal(" [command line: --header-line, --encoding utf-16, --separator ';', --columns a,b, --split-bytes 9]")
    expect(hint('run', "`escape: '\\\\'` `quote: ''`")).to.equal(" [command line: --escape '\\', --quote none]")
  })

  it('has the flag of the command that is running, or else a variable', () => {
    const message = '`at`, `clusterId`, `at`, `encryptionKey` or `encryptionKey: false`'
    expect(hint('serve', message)).to.equal(' [command line: --restore-at, --cluster-id, QUORATE_ARCHIVE_KEY]')
    expect(hint('restore', message)).to.equal(' [command line: --at, QUORATE_CLUSTER_ID, QUORATE_ARCHIVE_KEY]')
    expect(hint('backup', message)).to.equal(' [command line: QUORATE_CLUSTER_ID, QUORATE_ARCHIVE_KEY, --unencrypted]')
  })

  it("is empty for the user's text, and for the options of a job's module", () => {
    expect(hint('run', 'a.csv:2: "\\" `headerLine`: `overwrite`": set `unordered: true`; `constructor`')).to.equal('')
  })

  it('says which advice the command cannot follow', () => {
    expect(hint('map', 'set `maxAttempts: 5`, or set `columns`')).to.equal(
      ' [command line: no flag for `maxAttempts`, --columns]',
    )
  })
})

describe('the table of flags and variables', () => {
  const root = fileURLToPath(new URL('../../../src', import.meta.url))
  /** The strings and templates of the sources that have several words. */
  const messages: string[] = []
  const named = new Set<string>()

  before(() => {
    const visit = (node: ts.Node): void => {
      if (ts.isStringLiteralLike(node)) messages.push(node.text)
      if (ts.isTemplateExpression(node))
        messages.push(
          [node.head, ...node.templateSpans.map(({ literal }) => literal)].map(({ text }) => text).join('…'),
        )
      node.forEachChild(visit)
    }
    for (const path of listSources(root).filter((path) => !/^(testing|status|command)\//.test(path)))
      visit(ts.createSourceFile(path, readFileSync(join(root, path), 'utf8'), ts.ScriptTarget.Latest))
    for (const { name } of messages.flatMap(optionsNamedIn)) named.add(name)
  })

  /** Lists the options of a shape, and each nested one both by its name and by its path. */
  const namesOf = (shape: Shape): string[] =>
    Object.entries(shape).flatMap(([name, { nestedShape = {} }]) => [
      name,
      ...namesOf(nestedShape).flatMap((inner) => [inner, `${name}.${inner}`]),
    ])

  /** For each command: the shapes of the calls that it makes, and the options in messages that it has no flag for. */
  const calls: Record<string, [shapes: Shape[], lacking: string]> = {
    serve: [
      [nodeShapes.member, transportShapes.tcp],
      `archive.encryptionKey from historyKeepMs jobStorage.credentials key label lockDelayMs maxBytes maxFrameBytes
       onRefused openDatabase prefix role runtime s3 s3.credentials signal snapshotBytesPerSecond temporaryFolder thread
       timeoutMs ttlMs tuning.historyBytes tuning.oldVersionBytes`,
    ],
    run: [
      [jobShapes.job, jobShapes.fromFiles, jobShapes.toFolder],
      'detached id input job maxAttempts output overwrite signal timeoutMs',
    ],
    backup: [[backupShapes.backup], 'signal'],
    restore: [[backupShapes.restoreKeys, backupShapes.restoreSource], 'from gt gte lt lte s3 s3.credentials signal'],
  }

  for (const [command, [shapes, lacking]] of Object.entries(calls))
    it(`covers each option of ${command} that a message names`, () => {
      const options = new Set(shapes.flatMap(namesOf)).intersection(named)
      const hasHint = (name: string) => /--|QUORATE_/.test(flagHint([{ name }], allCommands[command]!.options))
      expect([...options].filter((name) => !hasHint(name)).sort()).to.deep.equal(lacking.split(/\s+/))
    })

  it('finds the options, because no message names one without backticks', () => {
    const options = new Set(Object.values(calls).flatMap(([shapes]) => shapes.flatMap(namesOf)))
    const hasFlag = (name: string) =>
      Object.values(allCommands).some((each) => flagHint([{ name }], each.options) !== '')
    const isOption = (word: string) => /[A-Z]/.test(word) && options.has(word) && hasFlag(word)
    const hasBareOption = (text: string) =>
      text
        .replace(/`[^`]*`/g, '')
        .match(/\w+(?!: |\w)/g)
        ?.some(isOption)
    expect(messages.filter((text) => text.includes(' ') && hasBareOption(text))).to.deep.equal([])
  })

  it('has only options that a message names, and flags and variables that exist', () => {
    expect([...named]).to.include.members([...otherFlags.keys(), ...variables.keys()])
    expect(Object.values(allCommands).flatMap(({ options }) => Object.keys(options))).to.include.members([
      ...otherFlags.values(),
    ])
    expect([...knownVariables, 'QUORATE_TLS_*']).to.include.members([...variables.values()])
  })
})

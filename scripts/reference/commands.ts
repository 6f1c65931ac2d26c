/** Writes docs/reference/commands.md from the definitions that `--help` prints. */
import { type LoadedCommand, loadAll } from '../../src/command/command.js'
import { commands } from '../../src/command/commands.js'
import { variableOf } from '../../src/node/environment/setting-table.js'
import { environmentVariables } from './environment.js'
import { blocks, code, codeBlock, escapeText, page, table } from './markdown.js'

const introduction = `\
Run a command as \`npx quorate COMMAND\`. \`quorate COMMAND --help\` prints its section of this page, and
\`quorate --version\` prints the version. [The command line](../operations/command-line.md) is a guide to the common tasks.

Results go to standard output, and progress and errors go to standard error. Unless a command says otherwise, the exit
code is 0 for success, 1 for failure and 2 for a usage error.`

const all = Object.entries(await loadAll(commands))

export function commandsPage(): string {
  const index = all.map(([name, { summary }]) => [`[${code(name)}](#quorate-${name})`, escapeText(summary)])
  return page(
    'Command reference',
    'the help texts in `src/command`',
    introduction,
    table(['command', 'description'], index),
    ...all.map(([name, command]) => section(name, command)),
    '## Environment variables',
    'These variables configure the commands. `openNode` and `tcp()` do not read them.',
    table(
      ['variable', 'description'],
      Object.entries(environmentVariables).map(([name, text]) => [code(name), text]),
    ),
  )
}

function section(name: string, { usage, summary, options, flags = [], examples }: LoadedCommand): string {
  const hasVariables = name === 'serve'
  const rows = Object.entries(options).map(([option, help]) => [
    code(flags.includes(option) ? `--${option}` : `--${option} VALUE`),
    ...(hasVariables ? [code(variableOf(option))] : []),
    escapeText(help).replaceAll('\\`', '`'),
  ])
  return blocks(
    `## quorate ${name}`,
    codeBlock('text', [`quorate ${name} ${usage}`.trim()]),
    escapeText(summary),
    table(['flag', ...(hasVariables ? ['variable'] : []), 'description'], rows),
    'Examples:',
    codeBlock('text', examples),
  )
}

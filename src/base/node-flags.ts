/**
 * Decides which options of Node.js a task process or a thread inherits from the application. It keeps those that affect
 * how modules are loaded and run, such as `--import tsx`, `--conditions` and the loaders of Yarn's Plug'n'Play.
 */

const notInherited = new RegExp(
  `^(?:${[
    // These would run something other than the intended entry point.
    '-(?:e|p|pe|i|c)',
    '--(?:eval|print|input-type|interactive|check|run|entry-url|build-snapshot.*|snapshot-blob)',
    '--(?:experimental-)?(?:test|watch)(?:-.*)?',
    // These bind a port, or write a file or a report for a crash that the node handles.
    '--(?:inspect|debug|report|heapsnapshot)(?:-.*)?',
    '--abort-on-uncaught-exception',
    // The variables of these files are in the environment already.
    '--env-file.*',
    // A task has its own limits.
    '--(?:max|min|initial)-(?:old-space|semi-space|heap)-size.*',
  ].join('|')})$`,
)

const preload = /^--(?:require|import|(?:experimental[-_])?loader)=/
const longNames: Record<string, string> = { '-r': '--require', '-C': '--conditions' }

/** Splits the value of NODE_OPTIONS. The words keep their quotes. */
const wordsOf = (options: string): string[] => options.match(/(?:"(?:\\.|[^"\\])*"|\S)+/g) ?? []
const unquoted = (word: string): string =>
  word.replace(/"((?:\\.|[^"\\])*)"/g, (_, text: string) => text.replace(/\\(.)/g, '$1'))

/** Removes the options that are not inherited. A word without a leading dash is the value of the option before it. */
function inherited(words: readonly string[]): string[] {
  let isKept = true
  return words.filter((word) => {
    const name = /^"?(-[^="]*)/.exec(word)?.[1]
    if (name !== undefined) isKept = !notInherited.test(name.replaceAll('_', '-'))
    return isKept
  })
}

/**
 * The inherited options of NODE_OPTIONS and of the command line, one word each, except those that preload a module.
 * Returns undefined if there are no preloads.
 */
export function flagsWithoutPreloads(): string[] | undefined {
  const flags: string[] = []
  for (const word of inherited([...wordsOf(process.env.NODE_OPTIONS ?? '').map(unquoted), ...process.execArgv]))
    flags.push(word.startsWith('-') ? (longNames[word] ?? word) : `${flags.pop()}=${word}`)
  const others = flags.filter((flag) => !preload.test(flag))
  return others.length < flags.length ? others : undefined
}

/** The options of Node.js and the environment for a task process with the given heap limit. */
export function taskProcessOptions(heapBytes: number): { flags: string[]; env: NodeJS.ProcessEnv } {
  // These two variables make Node.js report to a test runner or a watcher as its parent.
  const { NODE_OPTIONS = '', NODE_TEST_CONTEXT: _test, WATCH_REPORT_DEPENDENCIES: _watch, ...env } = process.env
  const options = inherited(wordsOf(NODE_OPTIONS)).join(' ')
  return {
    flags: [
      ...inherited(process.execArgv),
      `--max-old-space-size=${Math.ceil(heapBytes / 2 ** 20)}`,
      // By default V8 grows the young generation to 48 MB with the input, which costs memory and saves no time.
      '--max-semi-space-size=2',
    ],
    env: {
      ...env,
      ...(options !== '' && { NODE_OPTIONS: options }),
      ...(process.versions['electron'] !== undefined && { ELECTRON_RUN_AS_NODE: '1' }),
    },
  }
}

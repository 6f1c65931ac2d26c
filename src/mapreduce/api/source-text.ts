/**
 * Reads the source of a job's functions for the checks of mistakes. It matches patterns, and is no parser.
 *
 * Invariant: a comment never changes the outcome of a check.
 */

const stringOrComment = /(\\.|'(?:\\.|[^\\'\n])*'|"(?:\\.|[^\\"\n])*"|`(?:\\.|[^\\`])*`)|\/\*[\s\S]*?\*\/|(?<!:)\/\/.*/g

/** Returns the source of a function, or of a list of functions, without comments. */
export const codeOf = (subject: unknown): string => String(subject).replace(stringOrComment, '$1')

/** Removes the calls that write to a log, whose arguments cannot change a result. */
export const withoutLogging = (code: string): string =>
  code.replace(/\b(?<!Math\.)(?:log|trace|debug|info|warn|print)\((?:[^()]|\([^()]*\))*\)/g, 'log()')

/** Returns the names of a function's parameters, up to the first one that is not a plain name. */
export function parametersOf(code: string): string[] {
  return /^[\w\s]*\(((?:\s*\w+\s*,)*(?:\s*\w+\s*[)=])?)/.exec(code)?.[1]?.match(/\w+/g) ?? []
}

/** Returns the name of a rest parameter that gets all of a function's arguments. */
export const restParameterOf = (code: string): string | undefined => /^[\w\s]*\(\s*\.\.\.(\w+)/.exec(code)?.[1]

/** Whether the code tests or assigns an expression, or uses it as a fallback, and so allows for its absence. */
export function isGuarded(code: string, expression: string): boolean {
  const before = '(?:\\?\\?|\\|\\||!|\\btypeof|\\bif\\s*\\(|\\?[^;\\n]*:)\\s*[\\w$.]*'
  const after = '\\)?\\s*(?:\\?|\\|\\||&&|!?=(?!>))'
  return new RegExp(`${before}${expression}|${expression}${after}`).test(code)
}

/** Returns the variables that get a property, by destructuring or by assignment, and the property's own name. */
export function aliasesOf(code: string, property: string): string[] {
  const alias = `[{,]\\s*${property}\\s*:\\s*(\\w+)\\s*[,}]|(?<![.\\w])(\\w+)\\s*=\\s*\\w+\\.${property}\\s*[;,\\n]`
  return [property, ...[...code.matchAll(new RegExp(alias, 'g'))].map((match) => match[1] ?? match[2]!)]
}

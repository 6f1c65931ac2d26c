/**
 * Creates TypeScript programs for the tests that need types but no comments.
 *
 * Invariant: a process parses each declaration file once for each set of options, because parsing them is most of the
 * cost of a small program. A declaration file must therefore not change while the process runs.
 */
import ts from 'typescript'

const declarationFiles = new Map<string, ts.SourceFile | undefined>()

/** `texts` has the files that are not on the disk, by their paths. */
export function createProgram(
  paths: readonly string[],
  options: ts.CompilerOptions,
  texts: ReadonlyMap<string, string> = new Map(),
): ts.Program {
  const host = ts.createCompilerHost(options)
  const { getSourceFile } = host
  const settings = JSON.stringify(options)
  // Comments declare types only in JavaScript files.
  host.jsDocParsingMode = ts.JSDocParsingMode.ParseForTypeInfo
  host.fileExists = (path) => texts.has(path) || ts.sys.fileExists(path)
  host.readFile = (path) => texts.get(path) ?? ts.sys.readFile(path)
  host.getSourceFile = (path, ...rest) => {
    if (!/\.d\.[cm]?ts$/.test(path)) return getSourceFile(path, ...rest)
    const key = settings + path
    if (!declarationFiles.has(key)) declarationFiles.set(key, getSourceFile(path, ...rest))
    return declarationFiles.get(key)
  }
  return ts.createProgram(paths, options, host)
}

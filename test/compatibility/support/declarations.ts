/** Finds the declaration files of the current package, and generates those of a release with its own settings. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import ts from 'typescript'
import { root } from '../../docs/support/pages.js'
import { type Release, releaseCommits, releasedFiles } from '../../support/released-build.js'
import type { Package } from './compare-packages.js'

const readJson = (directory: string, name: string) => JSON.parse(readFileSync(join(directory, name), 'utf8'))

/** The package whose manifest is in `checkout`, with its declarations in the subdirectory `build`. */
function packageIn(checkout: string, build: string): Package {
  const exports: Record<string, string | { default: string }> = readJson(checkout, 'package.json').exports
  const entryPoints = new Map<string, string>()
  for (const [subpath, target] of Object.entries(exports)) {
    const file = typeof target === 'string' ? target : target.default
    if (file.endsWith('.js')) entryPoints.set(`quorate${subpath.slice(1)}`, file.replace(/^\.\/dist\/\w+\//, ''))
  }
  return { directory: join(checkout, build), entryPoints }
}

function emitDeclarations(checkout: string): void {
  const { options, fileNames } = ts.parseJsonConfigFileContent(readJson(checkout, 'tsconfig.json'), ts.sys, checkout)
  // The first release marked its internal members, but did not strip them.
  const overrides = {
    stripInternal: true,
    noCheck: true,
    emitDeclarationOnly: true,
    declarationMap: false,
    incremental: false,
  }
  const [problem] = ts.createProgram(fileNames, { ...options, ...overrides }).emit().diagnostics
  if (problem !== undefined)
    throw new Error(`${problem.file?.fileName}: ${ts.flattenDiagnosticMessageText(problem.messageText, ' ')}`)
}

export const currentPackage = (): Package => packageIn(root, 'dist/bundle')

export async function releasedPackage(context: Mocha.Context, release: Release): Promise<Package> {
  const extract = { name: 'types', paths: ['src', 'package.json', 'tsconfig.json'], prepare: emitDeclarations }
  return packageIn(await releasedFiles(context, releaseCommits[release], extract), 'dist/src')
}

/**
 * Loads a copy of the compiled consensus core in which individual lines are replaced. This injects bugs inside the core
 * without test hooks in production code.
 *
 * Invariants:
 * 1. The text to be replaced must occur exactly once in its file, or loading fails. A bug therefore never disappears
 *    silently when the code changes.
 * 2. No files are left behind: the copy exists in a temporary directory only while it is being loaded.
 */
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import type { RaftCore } from '../../../src/raft/core.js'
import type { Consensus, RaftOptions } from '../../../src/raft/types.js'

/** One replacement in a compiled file of the core. */
export interface Patch {
  /** The path relative to `src/raft`, without the extension. */
  readonly file: string
  readonly find: string
  readonly replace: string
}

/** Loads the core with the patches applied, and returns a factory for patched cores. */
export function loadPatchedCore(patches: readonly Patch[]): (options: RaftOptions) => Consensus {
  const raft = fileURLToPath(new URL('../../../src/raft/', import.meta.url))
  const base = new URL('../../../src/base/', import.meta.url).href
  const directory = mkdtempSync(join(tmpdir(), 'quorate-mutation-'))
  try {
    writeFileSync(join(directory, 'package.json'), '{ "type": "module" }')
    for (const name of readdirSync(raft, { recursive: true, encoding: 'utf8' })) {
      if (!name.endsWith('.js')) continue
      let code = readFileSync(join(raft, name), 'utf8')
        .replaceAll(/from '(?:\.\.\/)+base\//g, `from '${base}`)
        .replace(/\n\/\/# sourceMappingURL=.*/, '')
      for (const { file, find, replace } of patches) {
        if (join(`${file}.js`) !== name) continue
        const text = patternOf(find)
        if (code.split(text).length !== 2)
          throw new Error(`Cannot apply a patch: ${name} must contain this text exactly once: ${find}`)
        code = code.replace(text, () => replace)
      }
      mkdirSync(dirname(join(directory, name)), { recursive: true })
      writeFileSync(join(directory, name), code)
    }
    const { RaftCore: Patched } = createRequire(import.meta.url)(join(directory, 'core.js')) as {
      RaftCore: typeof RaftCore
    }
    return (options) => new Patched(options)
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

/** Returns a pattern that matches the text regardless of line breaks and indentation. */
function patternOf(text: string): RegExp {
  const words = text.split(/\s+/).map((word) => word.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'))
  return new RegExp(words.join('\\s+'))
}

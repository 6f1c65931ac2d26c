/**
 * A copy of the compiled consensus core in which single lines are replaced: how known bugs are put back inside it,
 * while the product itself has no hooks for tests.
 *
 * Invariants:
 * 1. A text that is to be replaced stands in its file exactly once, else loading fails: a bug never vanishes silently
 *    because the code has changed.
 * 2. Nothing stays behind: the copy lives in a temporary folder as long as it takes to load it.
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
  /** The path from `src/raft`, without the extension. */
  readonly file: string
  readonly find: string
  readonly replace: string
}

/** Loads the core with these replacements and returns what makes one. */
export function loadPatchedCore(patches: readonly Patch[]): (options: RaftOptions) => Consensus {
  const raft = fileURLToPath(new URL('../../../src/raft/', import.meta.url))
  const base = new URL('../../../src/base/', import.meta.url).href
  const folder = mkdtempSync(join(tmpdir(), 'quorate-mutation-'))
  try {
    writeFileSync(join(folder, 'package.json'), '{ "type": "module" }')
    for (const name of readdirSync(raft, { recursive: true, encoding: 'utf8' })) {
      if (!name.endsWith('.js')) continue
      let code = readFileSync(join(raft, name), 'utf8')
        .replaceAll(/from '(?:\.\.\/)+base\//g, `from '${base}`)
        .replace(/\n\/\/# sourceMappingURL=.*/, '')
      for (const { file, find, replace } of patches) {
        if (join(`${file}.js`) !== name) continue
        const text = patternOf(find)
        if (code.split(text).length !== 2) throw new Error(`${name} does not hold exactly once: ${find}`)
        code = code.replace(text, () => replace)
      }
      mkdirSync(dirname(join(folder, name)), { recursive: true })
      writeFileSync(join(folder, name), code)
    }
    const { RaftCore: Patched } = createRequire(import.meta.url)(join(folder, 'core.js')) as {
      RaftCore: typeof RaftCore
    }
    return (options) => new Patched(options)
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

/** Matches a text however its lines are broken. */
function patternOf(text: string): RegExp {
  const words = text.split(/\s+/).map((word) => word.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'))
  return new RegExp(words.join('\\s+'))
}

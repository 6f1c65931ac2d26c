/**
 * Creates the directory of a reader who has installed quorate, so that examples can import it and run `npx quorate`.
 * The packages are links into this project. test/package covers a real installation.
 */
import { mkdirSync, mkdtempSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { root } from './pages.js'

/** Returns the path of a new temporary directory, which the caller removes. */
export function createReaderProject(): string {
  const project = mkdtempSync(join(tmpdir(), 'quorate-manual-'))
  const modules = join(project, 'node_modules')
  mkdirSync(join(modules, '.bin'), { recursive: true })
  writeFileSync(join(project, 'package.json'), '{ "type": "module" }\n')
  symlinkSync(root, join(modules, 'quorate'))
  for (const name of readdirSync(join(root, 'node_modules')))
    if (!name.startsWith('.')) symlinkSync(join(root, 'node_modules', name), join(modules, name))
  const program = (name: string, command: string): void =>
    writeFileSync(join(modules, '.bin', name), `#!/bin/sh\nexec ${command} "$@"\n`, { mode: 0o755 })
  program('quorate', `"${process.execPath}" "${join(root, 'dist/bundle/command/main.js')}"`)
  // The real npx only finds the same program, and would double the time of each command.
  program('npx', '')
  return project
}

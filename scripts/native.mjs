/**
 * Compiles quorate's build of LevelDB (native/compile.mjs) for a checkout or a package.
 *
 *     node scripts/native.mjs            for this machine. Without a compiler it only warns, because clients need no LevelDB.
 *     node scripts/native.mjs --pack     for all shipped platforms if zig is installed, and otherwise as above
 *     node scripts/native.mjs --publish  for all shipped platforms, or fails
 */
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { compile, hostTarget, PatchError, shippedTargets } from '../native/compile.mjs'
import { unportableRequirements } from './binary-requirements.mjs'

const [mode] = process.argv.slice(2)

/** @param {string} binary */
function warnOfHostBinary(binary) {
  const needs = [hostTarget(), ...unportableRequirements(readFileSync(binary))].join(', ')
  console.error(`The package's LevelDB needs ${needs}. For other Linux systems, install zig and pack again`)
}

if (mode === '--publish' || (mode === '--pack' && spawnSync('zig', ['version']).status === 0))
  for (const target of Object.keys(shippedTargets)) await compile({ target })
else
  await compile().then(
    (binary) => mode === '--pack' && warnOfHostBinary(binary),
    (error) => {
      if (error instanceof PatchError) throw error
      console.error(
        `Members and local stores will open only with QUORATE_LEVELDB=stock, or after "npx quorate compile". ${error.message}`,
      )
    },
  )

/**
 * `npm run prepare`: builds the package for `npm pack`, `npm publish` and an installation from git.
 *
 * npm also runs this script when another project links to this directory, but installs no dependencies here, so the
 * script installs them. With `--omit=dev` it installs nothing, and the user has to supply the build.
 */
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const root = fileURLToPath(new URL('..', import.meta.url))
const isBuilt = existsSync(new URL('../dist/bundle/index.js', import.meta.url))
const { NODE_ENV, npm_config_omit: omitted = '', npm_execpath: npm } = process.env
const isDevelopmentOmitted = NODE_ENV === 'production' || /\bdev\b/.test(omitted)
/** The environment without the npm variables that describe the linking project. */
const environment = Object.fromEntries(
  Object.entries(process.env).filter(
    ([name]) => !/^(?:npm_(?:package|lifecycle)_.*|npm_config_local_prefix|INIT_CWD)$/.test(name),
  ),
)

function findCompiler() {
  try {
    return join(createRequire(import.meta.url).resolve('typescript-7/package.json'), '../bin/tsc')
  } catch {
    return undefined
  }
}

/** @param {string[]} args */
function run(...args) {
  process.exitCode = spawnSync(process.execPath, args, { cwd: root, env: environment, stdio: 'inherit' }).status ?? 1
}

const compiler = findCompiler()
if (compiler !== undefined) {
  run(compiler, '-p', 'tsconfig.json')
  for (const script of ['scripts/bundle.mjs', 'scripts/native.mjs']) if (process.exitCode === 0) run(script)
} else if (!isBuilt && !isDevelopmentOmitted && npm !== undefined) {
  // `npm ci` installs the compiler and runs this script again.
  run(npm, 'ci', '--no-audit', '--no-fund')
} else if (!isBuilt) console.error(`quorate is not built: run \`npm ci\` in ${root}`)

/**
 * Compiles quorate's build of classic-level from the installed package's source and `patches/`, into `dist/native`.
 * It needs only a C++23 compiler: `$CXX` or `c++` for this machine, and `zig` for the binaries that the package ships.
 *
 * Invariants:
 * 1. The installed classic-level is only read, so an application's own use of it is not affected.
 * 2. A binary appears atomically, and only after a complete build. A running process keeps the one that it has loaded.
 * 3. Every line of a patch has to match the source, so a new classic-level cannot drop a change.
 * 4. No patch affects the format of a file, so the stock binary can take this one's place at any start.
 * 5. A binary for Linux contains its C++ library if the compiler has a static one, and exports none of its symbols.
 */
import { execFile } from 'node:child_process'
import { createHash } from 'node:crypto'
import { readdirSync, readFileSync } from 'node:fs'
import { cp, mkdir, mkdtemp, readFile, rename, rm, writeFile } from 'node:fs/promises'
import { createRequire } from 'node:module'
import { availableParallelism, tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { applyPatch, parsePatch } from 'diff'

/** @typedef {{ define: string, snappy: string, link: string[] }} System */

/**
 * The binaries in a published package, with zig's names for them. Node.js 26 itself needs glibc 2.28.
 * @type {Record<string, string>}
 */
export const shippedTargets = {
  'linux-x64': 'x86_64-linux-gnu.2.28',
  'linux-arm64': 'aarch64-linux-gnu.2.28',
  'linux-x64-musl': 'x86_64-linux-musl',
}

/** @type {Record<string, System>} */
const systems = {
  linux: { define: 'OS_LINUX', snappy: 'linux', link: ['-shared', '-pthread', '-s'] },
  darwin: { define: 'OS_MACOSX', snappy: 'mac', link: ['-bundle', '-undefined', 'dynamic_lookup'] },
}

/** A patch is malformed or does not apply. Unlike a missing compiler, that is wrong on every machine. */
export class PatchError extends Error {}

const leveldb = 'deps/leveldb/leveldb-1.20'
const here = fileURLToPath(new URL('.', import.meta.url))
const output = join(here, '../dist/native')
/** @param {string} name @param {string} from */
const directoryOf = (name, from) => dirname(createRequire(join(from, 'any.js')).resolve(`${name}/package.json`))
/** @param {string} directory @param {RegExp} pattern */
const filesIn = (directory, pattern) =>
  readdirSync(directory)
    .filter((name) => pattern.test(name))
    .sort()
    .map((name) => join(directory, name))
const patchFiles = () => filesIn(join(here, 'patches'), /\.patch$/)

/** The name of this machine's binary. `src/engine/storage/leveldb/binding.ts` looks for the same name. */
export function hostTarget() {
  const isMusl =
    process.platform === 'linux' && /\/ld-musl-|-linux-musl\/libc\.so/.test(readFileSync('/proc/self/maps', 'latin1'))
  return `${process.platform}-${process.arch}${isMusl ? '-musl' : ''}`
}

/**
 * Compiles a binary, unless it is up to date and `force` is not set, and resolves to its path. Without a `target`, it
 * uses this machine's compiler. A target of `shippedTargets` is compiled with zig, and runs on older systems too.
 *
 * @param {{ target?: string, force?: boolean, flags?: string[], signal?: AbortSignal }} options
 */
export async function compile({ target, force = false, flags = [], signal } = {}) {
  const name = target ?? hostTarget()
  const system = systems[name.replace(/-.*/, '')]
  if (system === undefined) throw new Error(`LevelDB can be compiled only for Linux and macOS, not for ${name}`)
  const compiler =
    target === undefined
      ? (process.env.CXX?.trim() || 'c++').split(/\s+/)
      : ['zig', 'c++', '-target', shippedTargets[target] ?? target]
  compiler.push(...flags)
  const original = directoryOf('classic-level', here)
  const binary = join(output, `${name}.node`)
  const stampFile = join(output, `${name}.stamp`)
  const inputs = [join(original, 'package.json'), ...filesIn(here, /\.(?:h|mjs)$/), ...patchFiles()]
  const hash = createHash('sha256')
  for (const path of inputs) hash.update(await readFile(path))
  const digest = hash.digest('hex')
  const stamp = `${digest} ${compiler.join(' ')}`
  // A shipped binary serves this machine too, so only the hash has to match for it.
  const existing = await readFile(stampFile, 'utf8').catch(() => '')
  if (!force && existing.startsWith(target === undefined ? digest : stamp)) return binary

  await mkdir(output, { recursive: true })
  const work = await mkdtemp(join(tmpdir(), 'quorate-compile-'))
  const partial = `${binary}.${process.pid}.partial`
  try {
    await copyPatched(original, work)
    const run = (/** @type {string[]} */ args) => runCompiler(compiler, args, { cwd: work, signal })
    const objects = await compileSources(await sourcesOf(original, name), flagsFor(system, original), run)
    const link = (/** @type {string[]} */ ...more) => run([...system.link, ...more, '-o', partial, ...objects])
    // On macOS, the C++ library is a part of the system.
    await (system === systems.linux ? linkWithLibrary(link, work) : link())
    await writeFile(join(output, 'LICENSES.txt'), await licensesOf(original))
    await rename(partial, binary)
    await writeFile(stampFile, stamp)
    return binary
  } finally {
    await rm(partial, { force: true })
    await rm(work, { recursive: true, force: true })
  }
}

/**
 * Copies the source of classic-level into `work`, and applies the patches in the order of their names.
 * @param {string} original
 * @param {string} work
 */
export async function copyPatched(original, work) {
  for (const name of ['binding.cc', 'deps']) await cp(join(original, name), join(work, name), { recursive: true })
  for (const path of patchFiles())
    await applyPatchFile(path, work).catch((cause) => {
      throw new PatchError(`${path} does not apply to ${original}: ${cause.message}`, { cause })
    })
}

/** @param {string} path @param {string} work */
async function applyPatchFile(path, work) {
  const diffs = parsePatch(await readFile(path, 'utf8'))
  if (diffs.length === 0) throw new Error('it changes no file')
  for (const diff of diffs) {
    // As with `patch -p1`, the first directory of the name is dropped.
    const file = diff.oldFileName?.replace(/^[^/]*\//, '')
    if (file === undefined || diff.hunks.length === 0) throw new Error('a file name or its changes are missing')
    const patched = applyPatch(await readFile(join(work, file), 'utf8'), diff, { fuzzFactor: 0 })
    if (patched === false) throw new Error(`${file} lacks the lines that the patch expects`)
    await writeFile(join(work, file), patched)
  }
}

/**
 * Returns the arguments for each file that classic-level's own build compiles, the longest first.
 * @param {string} original
 * @param {string} target
 */
async function sourcesOf(original, target) {
  const listedIn = async (/** @type {string} */ path) => {
    const listed = (await readFile(join(original, path), 'utf8')).match(/(?<=")[^"]+\.cc(?=")/g)
    if (listed === null) throw new Error(`Expected a list of source files in ${join(original, path)}`)
    return listed
  }
  const library = [
    ...(await listedIn('deps/leveldb/leveldb.gyp'))
      .filter((path) => !/^port-libuv|memenv/.test(path))
      .map((path) => path.replace('leveldb-<(ldbversion)', leveldb)),
    ...(await listedIn('deps/snappy/snappy.gyp')).map((path) => `deps/snappy/${path}`),
  ]
  // Only this file may use SSE 4.2, because it alone asks the processor first.
  const hardwareCrc = (/** @type {string} */ path) =>
    path.endsWith('_sse.cc') && target.includes('-x64') ? ['-msse4.2', '-mcrc32', '-DLEVELDB_PLATFORM_POSIX_SSE'] : []
  // The binding keeps its assertions, which check how it is called. LevelDB's own cost time in every comparison.
  return [['binding.cc'], ...library.map((path) => [path, '-DNDEBUG', ...hardwareCrc(path)])]
}

/** @param {System} system @param {string} original */
function flagsFor(system, original) {
  const includes = [
    ...[leveldb, `${leveldb}/include`, `deps/snappy/${system.snappy}`, 'deps/snappy/snappy'],
    here,
    directoryOf('napi-macros', original),
    join(directoryOf('node-api-headers', here), 'include'),
  ]
  const defines = ['LEVELDB_PLATFORM_POSIX', 'SNAPPY', 'HAVE_CONFIG_H', '_FILE_OFFSET_BITS=64', system.define]
  return [
    // Hidden symbols cannot be confused with those of the stock binary, if the application loads that too.
    ...['-std=gnu++23', '-O2', '-w', '-fPIC', '-fvisibility=hidden', '-fno-exceptions', '-fno-rtti'],
    ...includes.map((path) => `-I${path}`),
    ...defines.map((name) => `-D${name}`),
  ]
}

/**
 * Compiles on all cores, and resolves to the object files. After an error, it waits for the running compilers.
 * @param {string[][]} sources
 * @param {string[]} flags
 * @param {(args: string[]) => Promise<void>} run
 */
async function compileSources(sources, flags, run) {
  const waiting = [...sources]
  const lane = async () => {
    for (let source = waiting.shift(); source !== undefined; source = waiting.shift())
      await run([...flags, '-c', ...source, '-o', `${source[0]}.o`])
  }
  const results = await Promise.allSettled(Array.from({ length: availableParallelism() }, lane))
  for (const result of results) if (result.status === 'rejected') throw result.reason
  return sources.map(([path]) => `${path}.o`)
}

/**
 * Links the compiler's C++ library into the binary, because the system's may be older. Its symbols stay local, since
 * the loader would otherwise replace some of them with those of the library that Node.js has loaded.
 * @param {(...flags: string[]) => Promise<void>} link
 * @param {string} work
 */
async function linkWithLibrary(link, work) {
  await writeFile(join(work, 'exports.map'), '{ global: napi_*; node_api_*; local: *; };\n')
  const flags = ['-Wl,--version-script=exports.map', '-Wl,--gc-sections']
  // Some distributions package the static library separately. Without it, the binary still serves this machine.
  await link(...flags, '-static-libstdc++', '-static-libgcc').catch(() => link(...flags))
}

/**
 * @param {string[]} compiler
 * @param {string[]} args
 * @param {{ cwd: string, signal: AbortSignal | undefined }} options
 */
async function runCompiler([program = '', ...leading], args, options) {
  try {
    await promisify(execFile)(program, [...leading, ...args], options)
  } catch (cause) {
    options.signal?.throwIfAborted()
    const { code, stderr, message } = /** @type {NodeJS.ErrnoException & { stderr?: string }} */ (cause)
    if (code !== 'ENOENT') throw new Error(`${program} failed: ${stderr || message}`, { cause })
    const remedy = program === 'zig' ? 'install zig' : 'install g++ or clang, or name another one in CXX'
    throw new Error(`The compiler "${program}" was not found: ${remedy}`, { cause })
  }
}

/** @param {string} original */
async function licensesOf(original) {
  const files = {
    'classic-level': join(original, 'LICENSE'),
    LevelDB: join(original, leveldb, 'LICENSE'),
    Snappy: join(original, 'deps/snappy/snappy/COPYING'),
    'napi-macros': join(directoryOf('napi-macros', original), 'LICENSE'),
    'Node-API headers': join(directoryOf('node-api-headers', here), 'LICENSE'),
  }
  let text = `The binaries in this directory may contain parts of their compiler's runtime libraries: GCC's, under the GPL 3
with the GCC Runtime Library Exception 3.1, or LLVM's, under the Apache License 2.0 with LLVM Exceptions. Both exceptions
allow such a binary to be distributed under its own terms.

They also contain the following software, changed by native/patches.
`
  for (const [name, path] of Object.entries(files)) text += `\n===== ${name} =====\n\n${await readFile(path, 'utf8')}`
  return text
}

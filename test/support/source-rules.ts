/**
 * The structural rules of the source tree. They are functions over source text, so that a test can prove that each rule
 * catches a violation.
 *
 * 1. The directories of `src/` are layers, some with sublayers, and imports point only downwards.
 * 2. The Raft core (`src/raft`) is synchronous and uses no clock, randomness or I/O.
 * 3. Every source file opens with a comment that says what it owns.
 * 4. `src/index.ts` contains only re-exports.
 */
import { ChildProcess } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { Server } from 'node:http'
import { join, posix } from 'node:path'
import { TLSSocket } from 'node:tls'
import { Worker } from 'node:worker_threads'
import ts from 'typescript'

/** A source file, with its path relative to `src/` (`kv/kv.ts`). */
export interface SourceFile {
  readonly path: string
  readonly text: string
}

/**
 * What a layer may import: directories or single files of `src/`, and packages (`node:` allows all built-in modules).
 */
interface LayerRule {
  readonly sources: readonly string[]
  readonly packages: readonly string[]
}

/** The layers that a node is assembled from. */
const belowNode = [
  'base',
  'transport',
  'raft',
  'snapshot',
  'protocol',
  'kv',
  'view',
  'engine',
  'objects',
  'backup',
  'shard',
  'cluster',
  'lock',
  'totals',
  'mapreduce',
  'status',
]

/**
 * A layer is a directory of `src/`, a subdirectory with its own rule, or a file directly in `src/`. Imports within a
 * layer are always allowed.
 */
const layerRules: Readonly<Record<string, LayerRule>> = {
  base: { sources: [], packages: ['node:', '@msgpack/msgpack'] },
  transport: { sources: ['base'], packages: ['node:', '@msgpack/msgpack'] },
  raft: { sources: ['base/bytes.ts', 'base/codec.ts', 'base/errors.ts', 'base/node-id.ts'], packages: [] },
  snapshot: {
    sources: ['base', 'transport', 'raft'],
    packages: ['node:', '@msgpack/msgpack', 'p-queue'],
  },
  protocol: { sources: ['base', 'raft', 'transport'], packages: ['node:'] },
  kv: { sources: ['base', 'protocol'], packages: ['node:'] },
  view: { sources: ['base', 'protocol', 'kv'], packages: ['node:', 'fdb-tuple'] },
  'engine/storage': {
    sources: ['base', 'raft', 'snapshot'],
    packages: ['node:', 'classic-level/binding.js'],
  },
  'engine/machine': { sources: ['base', 'raft', 'protocol', 'engine/storage'], packages: ['node:'] },
  'engine/migrations': { sources: ['base', 'raft', 'engine/storage'], packages: ['node:'] },
  engine: {
    sources: [
      'base',
      'transport',
      'raft',
      'snapshot',
      'protocol',
      'engine',
      'kv/kv.ts',
      'view/indexes/index-layout.ts',
    ],
    packages: ['node:', 'fs-native-extensions', 'p-queue'],
  },
  objects: { sources: ['base'], packages: ['node:', '@aws-sdk/client-s3'] },
  backup: {
    sources: ['base', 'objects', 'transport', 'raft', 'snapshot', 'protocol', 'kv', 'view', 'engine', 'shard'],
    packages: ['node:'],
  },
  'shard/client': {
    sources: ['base', 'transport', 'raft', 'protocol', 'kv', 'view', 'shard/router.ts'],
    packages: ['node:', '@msgpack/msgpack'],
  },
  cluster: {
    sources: ['base', 'transport', 'raft', 'protocol', 'kv', 'view', 'engine', 'shard', 'backup'],
    packages: ['node:', '@msgpack/msgpack'],
  },
  shard: { sources: ['base', 'transport', 'raft', 'protocol'], packages: ['node:', '@msgpack/msgpack'] },
  lock: {
    sources: [
      'base',
      'kv/kv.ts',
      'kv/option-shapes.ts',
      'kv/order/call-window.ts',
      'protocol/keys/lock-entries.ts',
      'protocol/keys/sharding.ts',
    ],
    packages: ['node:events', '@msgpack/msgpack'],
  },
  totals: {
    sources: ['base', 'protocol/keys', 'kv', 'view', 'lock', 'shard/client/watch-cursor.ts'],
    packages: ['node:'],
  },
  mapreduce: {
    sources: ['base', 'objects', 'protocol/keys', 'protocol/limits.ts', 'kv', 'view', 'transport', 'lock'],
    packages: [
      'node:',
      '@msgpack/msgpack',
      'brace-expansion',
      'hyparquet',
      'hyparquet/src/column.js',
      'hyparquet/src/convert.js',
      'hyparquet/src/datapage.js',
      'hyparquet/src/plain.js',
      'hyparquet-compressors',
      'jiti',
      'minimatch',
      'p-queue',
    ],
  },
  status: {
    sources: [
      'base',
      'raft',
      'snapshot',
      'protocol',
      'kv',
      'view',
      'engine',
      'shard',
      'cluster',
      'lock',
      'totals',
      'mapreduce',
      'queue',
      'transport',
    ],
    packages: ['node:'],
  },
  level: {
    sources: ['base', 'kv/kv.ts', 'kv/option-shapes.ts', 'kv/extended-kv.ts', 'protocol/keys/sharding.ts'],
    packages: ['abstract-level'],
  },
  queue: {
    sources: [
      'base',
      'kv/kv.ts',
      'kv/option-shapes.ts',
      'kv/order/turns.ts',
      'kv/partitions.ts',
      'protocol/keys/sharding.ts',
      'view/store.ts',
      'kv/transaction.ts',
      'view/view.ts',
    ],
    packages: ['node:', 'croner'],
  },
  plugins: {
    sources: [
      'base',
      'kv/kv.ts',
      'kv/option-shapes.ts',
      'view/store.ts',
      'kv/transaction.ts',
      'view/view.ts',
      'protocol/entries/expiry.ts',
    ],
    packages: ['node:'],
  },
  opentelemetry: { sources: ['base', 'mapreduce/api/job-handle.ts'], packages: ['node:', '@opentelemetry/api'] },
  testing: { sources: [...belowNode, 'node'], packages: ['node:', '@msgpack/msgpack'] },
  node: { sources: belowNode, packages: ['node:', '@msgpack/msgpack', 'p-queue'] },
  spark: { sources: ['base', 'mapreduce'], packages: ['node:', 'esbuild'] },
  command: { sources: [...belowNode, 'node', 'queue', 'spark'], packages: ['node:'] },
  'index.ts': { sources: [...belowNode, 'node'], packages: [] },
}

function layerOf(path: string): string {
  const [directory = path, sublayer] = path.split('/')
  return `${directory}/${sublayer}` in layerRules ? `${directory}/${sublayer}` : directory
}

const knownImports = new WeakMap<SourceFile, string[]>()

/** The specifiers that a file imports or re-exports: static, dynamic, and type-only. */
function importsOf(file: SourceFile): string[] {
  const imports =
    knownImports.get(file) ?? ts.preProcessFile(file.text, true, true).importedFiles.map(({ fileName }) => fileName)
  knownImports.set(file, imports)
  return imports
}

function resolveImport(file: SourceFile, specifier: string): string {
  return posix.join(posix.dirname(file.path), specifier).replace(/\.js$/, '.ts')
}

/** Reports imports that point upwards or sideways, and imports of packages that the layer may not use. */
export function importViolations(file: SourceFile): string[] {
  const layer = layerOf(file.path)
  const rule = layerRules[layer]
  if (rule === undefined)
    return [`${file.path}: src/${layer} is not a known layer; add it to the rules of test/support/source-rules.ts`]
  const violations: string[] = []
  for (const specifier of importsOf(file)) {
    if (specifier.startsWith('.')) {
      const target = resolveImport(file, specifier)
      const allowed =
        layerOf(target) === layer || rule.sources.some((source) => target === source || target.startsWith(`${source}/`))
      if (!allowed)
        violations.push(
          `${file.path} imports ${target}: ${layer} may import only ${[layer, ...rule.sources].join(', ')}`,
        )
    } else if (
      !rule.packages.some((name) => specifier === name || (name.endsWith(':') && specifier.startsWith(name)))
    ) {
      violations.push(
        `${file.path} imports ${specifier}: ${layer} may use only ${rule.packages.join(', ') || 'no package'}`,
      )
    }
  }
  return violations
}

/**
 * Import cycles, type-only imports included. Within each directory, a subdirectory counts as one unit, so the files and
 * subdirectories of every directory can be ordered such that imports point down.
 */
export function cycleViolations(files: readonly SourceFile[]): string[] {
  const edges = new Map<string, Set<string>>()
  for (const file of files) {
    for (const specifier of importsOf(file).filter((specifier) => specifier.startsWith('.'))) {
      const from = file.path.split('/')
      const to = resolveImport(file, specifier).split('/')
      const depth = from.findIndex((name, position) => name !== to[position]) + 1
      const unit = from.slice(0, depth).join('/')
      edges.set(unit, (edges.get(unit) ?? new Set<string>()).add(to.slice(0, depth).join('/')))
    }
  }
  const cycles: string[] = []
  const visited = new Set<string>()
  const visit = (unit: string, path: readonly string[]): void => {
    if (path.includes(unit)) cycles.push([...path.slice(path.indexOf(unit)), unit].join(' -> '))
    if (visited.has(unit)) return
    visited.add(unit)
    for (const next of edges.get(unit) ?? []) visit(next, [...path, unit])
  }
  for (const unit of edges.keys()) visit(unit, [])
  return cycles
}

/** Globals that would give the core a clock, randomness, access to the event loop, or I/O. */
const impureNames = new Set([
  ...[
    'Date',
    'performance',
    'setTimeout',
    'setInterval',
    'setImmediate',
    'queueMicrotask',
    'Promise',
    'process',
    'console',
    'crypto',
    'fetch',
  ],
  ...['globalThis', 'Worker', 'MessageChannel', 'Atomics'],
])

/**
 * Reports forbidden globals, Math.random, async and await in a file of the core. Member names (`entry.process`) are
 * ignored.
 */
export function purityViolations(file: SourceFile): string[] {
  const violations: string[] = []
  const tree = ts.createSourceFile(file.path, file.text, ts.ScriptTarget.ESNext, true)
  const visit = (node: ts.Node): void => {
    const parent = node.parent
    if (ts.isIdentifier(node) && impureNames.has(node.text)) {
      const isMember =
        (ts.isPropertyAccessExpression(parent) && parent.name === node) ||
        ((ts.isPropertyAssignment(parent) || ts.isPropertySignature(parent) || ts.isPropertyDeclaration(parent)) &&
          parent.name === node)
      if (!isMember) violations.push(`${file.path} uses ${node.text}`)
    }
    if (ts.isPropertyAccessExpression(node) && node.expression.getText() === 'Math' && node.name.text === 'random') {
      violations.push(`${file.path} uses Math.random`)
    }
    if (
      node.kind === ts.SyntaxKind.AwaitExpression ||
      node.kind === ts.SyntaxKind.AsyncKeyword ||
      node.kind === ts.SyntaxKind.AwaitKeyword
    ) {
      violations.push(`${file.path} uses ${node.kind === ts.SyntaxKind.AsyncKeyword ? 'async' : 'await'}`)
    }
    ts.forEachChild(node, visit)
  }
  visit(tree)
  return violations
}

const timeNames = new Set([
  'Date',
  'performance',
  'setTimeout',
  'setInterval',
  'setImmediate',
  'queueMicrotask',
  'nextTick',
  'hrtime',
])

/**
 * Reports uses of the clock or the event loop that bypass `base/runtime.ts`, which an application's fake timers would
 * stop.
 */
export function clockViolations(file: SourceFile): string[] {
  // Most files need not be parsed.
  if (![...timeNames].some((name) => file.text.includes(name))) return []
  const tree = ts.createSourceFile(file.path, file.text, ts.ScriptTarget.ESNext, true)
  const imported = new Set<string>()
  const violations: string[] = []
  const visit = (node: ts.Node): void => {
    if (ts.isImportDeclaration(node)) {
      const { text } = node.moduleSpecifier as ts.StringLiteral
      const names = node.importClause?.namedBindings
      if (text.endsWith('/base/runtime.js') && names !== undefined && ts.isNamedImports(names))
        for (const { name } of names.elements) imported.add(name.text)
      return
    }
    const isCalled = ts.isCallExpression(node) || ts.isNewExpression(node)
    const called = isCalled ? node.expression : undefined
    const names =
      called === undefined
        ? []
        : ts.isPropertyAccessExpression(called)
          ? [called.expression.getText(), called.name.text]
          : [called.getText()]
    const found = names.find((name) => timeNames.has(name) && !imported.has(name))
    if (found !== undefined && !isDateConversion(node)) violations.push(`${file.path} uses ${found}`)
    ts.forEachChild(node, visit)
  }
  visit(tree)
  return violations
}

/** `new Date(time)` reads no clock. A spread argument may be empty, so it does not count. */
function isDateConversion(node: ts.Node): boolean {
  if (!ts.isNewExpression(node) || node.expression.getText() !== 'Date') return false
  return node.arguments?.some((argument) => !ts.isSpreadElement(argument)) === true
}

/** Reports the nodes of a file's syntax tree that `isViolation` accepts. */
function findViolations(file: SourceFile, what: string, isViolation: (node: ts.Node) => boolean): string[] {
  const violations: string[] = []
  const visit = (node: ts.Node): void => {
    if (isViolation(node)) violations.push(`${file.path} ${what}: ${node.getText().split('\n', 1)[0]}`)
    else ts.forEachChild(node, visit)
  }
  visit(ts.createSourceFile(file.path, file.text, ts.ScriptTarget.ESNext, true))
  return violations
}

/** The name in `object.name` or `object['name']`, or else the empty string. */
function memberName(node: ts.Node): string {
  if (ts.isPropertyAccessExpression(node)) return node.name.text
  const isLiteral = ts.isElementAccessExpression(node) && ts.isStringLiteralLike(node.argumentExpression)
  return isLiteral ? (node.argumentExpression as ts.StringLiteral).text : ''
}

/** The name of the member that a node assigns to, unless that is a member of `this`. */
function assignedName(node: ts.Node): string {
  if (!ts.isBinaryExpression(node) || !/^[+|?]*=$/.test(node.operatorToken.getText())) return ''
  return /^this\.\w+$/.test(node.left.getText()) ? '' : memberName(node.left)
}

function methodsOf(object: object | null): string[] {
  if (object === null || object === Object.prototype) return []
  const members = Object.entries(Object.getOwnPropertyDescriptors(object))
  const own = members.flatMap(([name, { value }]) => (typeof value === 'function' ? name : []))
  return [...own, ...methodsOf(Object.getPrototypeOf(object))]
}

const nodeMethods = new Set(
  [process, console, ...[TLSSocket, Server, ChildProcess, Worker].map(({ prototype }) => prototype)].flatMap(methodsOf),
)

/**
 * Reports the ways into what Node.js does not document: members and modules with an underscore, bindings, the symbols
 * of an object, and the replacement of a method that has the name of one of Node.js.
 */
export function privateInterfaceViolations(file: SourceFile): string[] {
  // abstract-level documents the methods that a database implements, and their names start with an underscore.
  const isPrivate = (name: string) => /^_[a-z]/i.test(name) && !file.path.startsWith('level/')
  // The first lists the symbols of the application's values, to refuse those that cannot be stored. The second is the
  // one exception to the rule: without it, queue jobs could run in the context of another user's request.
  const mayListSymbols = ['base/values/value-check.ts', 'base/detached.ts'].includes(file.path)
  return findViolations(file, 'uses a private interface', (node) => {
    if (ts.isStringLiteralLike(node)) return /^(?:node:)?(?:_(?:http|stream|tls)_|internal\/)/.test(node.text)
    if (ts.isBindingElement(node) && ts.isObjectBindingPattern(node.parent))
      return isPrivate((node.propertyName ?? node.name).getText())
    const name = memberName(node)
    if (name === 'getOwnPropertySymbols') return !mayListSymbols
    if (name === 'binding') return node.getText().startsWith('process')
    return isPrivate(name) || replacesMethod(node)
  })
}

/** Without types, a method shows by the function that replaces it, or by the usual name of its object. */
function replacesMethod(node: ts.Node): boolean {
  if (!nodeMethods.has(assignedName(node))) return false
  const { left, right } = node as ts.BinaryExpression
  const owner = /(?:process|console|socket|server|child|worker|std(?:out|err)|prototype)\.\w+$/i
  return ts.isFunctionLike(right) || owner.test(left.getText())
}

/** Reports a change to a finished message or stack, and a replacement that looks for an option in backticks. */
export function rewritingViolations(file: SourceFile): string[] {
  // This file only appends.
  if (file.path === 'base/message-text.ts') return []
  return findViolations(file, 'rewrites a message', (node) => {
    if (['message', 'stack'].includes(assignedName(node))) return true
    if (!ts.isCallExpression(node) || !['replace', 'replaceAll'].includes(memberName(node.expression))) return false
    const pattern = node.arguments[0]?.getText() ?? ''
    return /\b(?:message|messageOf|stack)\b/.test(node.expression.getText()) || /^['"/].*`[\w(]/.test(pattern)
  })
}

/** Reports a file that has no comment before its first line of code. */
export function openingViolations(file: SourceFile): string[] {
  return /^(?:#!.*\n)?\s*(?:\/\*\*?[\s\S]*?\*\/|\/\/)/.test(file.text)
    ? []
    : [`${file.path} does not open with a comment of what it owns`]
}

/**
 * Reports the exports of the storage layers that say "snapshot" without its kind. Alone, the word means
 * `kv.snapshot()`, which these layers know only as pins.
 */
export function snapshotNameViolations({ path, text }: SourceFile): string[] {
  if (!/^(raft|snapshot|engine|backup)\//.test(path)) return []
  const names = text.match(/(?<=^export (?:abstract |async )?(?:class|interface|type|const|function\*?) )\w+/gm) ?? []
  return names
    .filter((name) => /(?<!raft|database)snapshot/i.test(name))
    .map((name) => `${path} exports ${name}: say RaftSnapshot, DatabaseSnapshot, Backup or Pin`)
}

/** Reports statements of an entry point that are not re-exports. */
export function entryPointViolations(file: SourceFile): string[] {
  const tree = ts.createSourceFile(file.path, file.text, ts.ScriptTarget.ESNext, true)
  return tree.statements
    .filter((statement) => !(ts.isExportDeclaration(statement) && statement.moduleSpecifier !== undefined))
    .map((statement) => `${file.path} does more than re-export: ${statement.getText().split('\n', 1)[0]}`)
}

/** Lists the TypeScript files under a directory as sorted relative paths with `/` separators. */
export function listSources(directory: string): string[] {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile() && entry.name.endsWith('.ts'))
    .map((entry) => join(entry.parentPath, entry.name).slice(directory.length).replaceAll('\\', '/').replace(/^\//, ''))
    .sort()
}

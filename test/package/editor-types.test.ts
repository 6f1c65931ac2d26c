/** Tests what a strict TypeScript project and its editor make of the shipped declarations. */
import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import ts from 'typescript'
import { errorRows } from '../docs/support/error-tables.js'

const root = fileURLToPath(new URL('../../..', import.meta.url)).replaceAll('\\', '/')
const { exports } = JSON.parse(readFileSync(`${root}package.json`, 'utf8')) as { exports: object }
const entryPoints = Object.keys(exports).filter((path) => !path.endsWith('.json'))

/** The options that select, guard or protect. A call refuses `undefined` for them, so the compiler should too. */
const strictOptions = [
  'ClearOptions Compare DeletedRange FenceOptions JobStorageOptions LifetimeOptions ListOptions',
  'LocksOptions MirrorOptions OutputScanOptions QuorateLevelOptions ScanOptions TcpClient TcpSecurity TxnRequest',
  'EncryptionOptions RestoreKeysOptions ViewRange ViewWatchOptions WatchOptions WriteOptions',
  'AddOptions ConfigurationOptions ConfigureOptions ListJobsOptions ScheduleOptions',
].flatMap((line) => line.split(' '))

/**
 * The types with an optional member that is not an option. Such a member must not gain `| undefined`, because a program
 * that assigns the object to a type of its own would no longer compile.
 */
const notOptions = [
  // Results.
  'ClusterStatus CorruptionError FailedReplica GroupCheck GroupEntry GroupMetrics GroupStatus JobInfo LockInspection',
  'LevelDbBuild MeasuredStatus MemberMetrics MoveReport NodeEntry NodeStatus Operation ReplicaCheck ShardInfo TaskError',
  'ArchiveStatus BackupProgress BackupSummary ConditionFailedError NoticeFields ShutdownResult',
  'Job LocalStatus QuorateError ScheduleInfo TimelineReport',
  // Interfaces that an adapter implements, and the arguments that it receives.
  'Identity KV Transport TransportFixture TransportSettings',
  // Members that exist only for the compiler, and the parts of a key.
  'ArrayOutput MemberId NodeId Key',
  // This is accepted only through `PartialOptions`.
  'EngineTuning',
].flatMap((line) => line.split(' '))

const path = `${root}application.ts`
const application = `
  ${entryPoints.map((entryPoint, index) => `export * as entry${index} from 'quorate${entryPoint.slice(1)}'`).join('\n')}
  import { defineJob, type Job, type JobFailedError, openLocal, QuorateError, RefusedError } from 'quorate'
  import type { LevelError } from 'quorate/level'

  declare const [error, failed, level, text]: [QuorateError, JobFailedError, LevelError, string]
  const toComplete = [error.code === '', failed.attempts[0].code === '', level.code === '']

  const compared = [error.code === 'MY_CODE', error.code === text, level.code === 'MY_CODE']
  const constructed = [new QuorateError('MY_CODE', text, false), new RefusedError(text, text)]
  class WithString extends QuorateError { override readonly code: string = text }
  class WithLiteral extends QuorateError { override readonly code = 'MY_CODE' }
  let { code } = error
  code = text

  openLocal({ location: text, workers: undefined, limits: { maxKeyBytes: undefined } })
  const sums = defineJob<string, number>({ name: text, map() {}, reduce() {}, combine: text ? (a, b) => a + b : undefined })
  const jobs: Job<string, unknown>[] = [sums]`

const totalsPath = `${root}totals.ts`
const totalsProgram = `
  import type { Quorate } from 'quorate'
  import type { MemoryStore } from 'quorate/testing'

  type Same<One, Other> = (<T>() => T extends One ? 1 : 2) extends <T>() => T extends Other ? 1 : 2 ? true : false
  declare function typeOf<Actual>(value: Actual): { is<Wanted>(proof: Same<Actual, Wanted>): void }
  declare const [store, memory]: [Quorate, MemoryStore]
  const orders = store.kv.view<{ customer: string; year: number; cents: number; tip?: number }>('orders/')

  export async function use() {
    const sums = await store.totals(orders, 'a', (order) => [order.customer, { orders: 1, cents: BigInt(order.cents) }])
    typeOf(await sums.get('ada')).is<{ orders: number; cents: bigint } | undefined>(true)
    typeOf((await sums.page()).entries[0].key).is<string>(true)
    // @ts-expect-error The group is a string.
    await sums.get(1)
    // @ts-expect-error Totals have no reads under a lease.
    await sums.get('ada', { consistency: 'lease' })

    const years = await memory.totals(orders, 'b', (order) =>
      order.cents === 0 ? null : [[order.customer, order.year], { orders: 1 }])
    typeOf(await years.get(['ada', 2026])).is<{ orders: number } | undefined>(true)
    for await (const { key } of years.scan({ prefix: ['ada'] })) typeOf(key[1]).is<number>(true)
    // @ts-expect-error The parts are in the wrong order.
    await years.get([2026, 'ada'])
    // @ts-expect-error A part is missing.
    await years.get(['ada'])
    // @ts-expect-error The first part is a string.
    years.scan({ prefix: [2026] })

    const tips = await store.totals(orders, 'c', ({ customer, tip }) =>
      [customer, { orders: 1, ...(tip !== undefined && { tip }) }])
    typeOf((await tips.get('ada'))!.tip).is<number | undefined>(true)

    await store.totals(orders.withKeyParts<[string, number]>(), 'd', (_, key) => {
      typeOf(key[1]).is<number>(true)
      return [key[0], { orders: 1 }]
    })
    // @ts-expect-error An amount is an integer.
    await store.totals(orders, 'e', (order) => [order.year, { customer: order.customer }])
    // @ts-expect-error The function is synchronous.
    await store.totals(orders, 'f', async (order) => [order.year, { orders: 1 }])
  }`

const programs = new Map([
  [path, application],
  [totalsPath, totalsProgram],
])
const readFile = (file: string) => programs.get(file) ?? ts.sys.readFile(file)
const service = ts.createLanguageService({
  getCompilationSettings: () => ({
    module: ts.ModuleKind.NodeNext,
    lib: ['lib.es2023.d.ts'],
    types: ['node'],
    strict: true,
    exactOptionalPropertyTypes: true,
  }),
  jsDocParsingMode: ts.JSDocParsingMode.ParseNone,
  getScriptFileNames: () => [...programs.keys()],
  getScriptVersion: () => '1',
  getScriptSnapshot: (file) => ts.ScriptSnapshot.fromString(readFile(file) ?? ''),
  getCurrentDirectory: () => root,
  getDefaultLibFileName: ts.getDefaultLibFilePath,
  fileExists: ts.sys.fileExists,
  readFile,
})

/** Follows every name from the exports, and returns the declarations with an optional member that refuses undefined. */
function typesRefusingUndefined(program: ts.Program): string[] {
  const checker = program.getTypeChecker()
  const declarations = new Set<ts.Declaration>()
  const found = new Set<string>()
  const follow = (symbol: ts.Symbol): void => {
    const target = symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol
    for (const declaration of target.declarations ?? [])
      if (ts.isSourceFile(declaration)) checker.getExportsOfModule(target).forEach(follow)
      else if (declaration.getSourceFile().fileName.startsWith(`${root}dist/`) && ts.isSourceFile(declaration.parent))
        declarations.add(declaration)
  }
  const refusesUndefined = (node: ts.Node): boolean => {
    if (ts.isMethodSignature(node)) return node.questionToken !== undefined
    if (!(ts.isPropertySignature(node) || ts.isPropertyDeclaration(node) || ts.isMappedTypeNode(node))) return false
    if (node.questionToken?.kind !== ts.SyntaxKind.QuestionToken) return false
    return !checker.isTypeAssignableTo(checker.getUndefinedType(), checker.getTypeFromTypeNode(node.type!))
  }
  const visit = (node: ts.Node, owner: string): void => {
    if (refusesUndefined(node)) found.add(owner)
    if (ts.isTypeReferenceNode(node) && node.typeName.getText() === 'Partial')
      found.add(node.typeArguments![0]!.getText())
    const symbol = ts.isIdentifier(node) && checker.getSymbolAtLocation(node)
    if (symbol) follow(symbol)
    ts.forEachChild(node, (child) => visit(child, owner))
  }
  follow(checker.getSymbolAtLocation(program.getSourceFile(path)!)!)
  for (const declaration of declarations) visit(declaration, ts.getNameOfDeclaration(declaration)!.getText())
  return [...found].sort()
}

function completionsOf(expression: string): string[] {
  const start = `${expression} === '`
  const completions = service.getCompletionsAtPosition(path, application.indexOf(start) + start.length, {})
  return (completions?.entries ?? []).map(({ name }) => name).sort()
}

describe('the declarations, with exactOptionalPropertyTypes', () => {
  it('accept undefined for every option where a call does, and do not add it to results', () => {
    expect(typesRefusingUndefined(service.getProgram()!)).to.deep.equal([...strictOptions, ...notOptions].sort())
  })

  it('compile a program that passes undefined and has error codes of its own', () => {
    const problems = service.getSemanticDiagnostics(path)
    expect(problems.map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, '\n'))).to.deep.equal([])
  })

  it('infer the groups and sums of totals', () => {
    const problems = service.getSemanticDiagnostics(totalsPath)
    expect(problems.map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, '\n'))).to.deep.equal([])
  })

  it('make an editor suggest exactly the error codes of the manual', () => {
    const rows = errorRows()
    const codes = [...new Set(rows.join().match(/(?<=`)[A-Z_]+(?=`)/g))].sort()
    for (const expression of ['error.code', 'failed.attempts[0].code', 'level.code'])
      expect(completionsOf(expression), expression).to.deep.equal(
        codes.filter((code) => code.startsWith('LEVEL_') === expression.startsWith('level')),
      )
  })
})

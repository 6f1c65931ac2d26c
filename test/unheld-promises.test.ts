/** Checks that no promise in `src/` can become an unhandled rejection, and that the check finds those that can. */
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import ts from 'typescript'
import { createProgram } from './support/compiler.js'
import { listSources } from './support/source-rules.js'
import { unheldPromises } from './support/unheld-promises.js'

const root = fileURLToPath(new URL('../..', import.meta.url))
const samplePath = join(root, 'src', 'sample.ts')

/** Each line that ends with a comment is a violation. */
const sample = `
declare function io(): Promise<void>
declare function later(task: () => void): void
function rethrow(error: unknown): void { if (error) throw error }
async function guarded(): Promise<void> { try { await io() } catch {} }
async function unawaited(): Promise<void> { try { return io() } catch {} }
async function failing(): Promise<void> { try { await io() } catch (error) { throw error } }
export class Sample {
  #task: Promise<void> | undefined
  async run(tasks: Set<Promise<void>>): Promise<void> {
    io() //
    void io() //
    io().catch(() => {})
    io().then(() => {}) //
    io().finally(() => {}) //
    io().catch(() => {}).finally(() => {})
    io().catch(rethrow) //
    io().catch((error) => rethrow(error)) //
    io().then(io, () => {}) //
    void guarded()
    void unawaited() //
    void failing() //
    later(() => io()) //
    later(async () => { await guarded() })
    const stored = io() //
    tasks.add(stored)
    const awaited = io()
    await awaited
  }
  start(): void {
    this.#task = io() //
  }
  wait(): Promise<void> {
    this.#task ??= io()
    return this.#task
  }
}`

describe('floating promises', () => {
  const paths = listSources(join(root, 'src')).map((path) => join(root, 'src', path))
  let program: ts.Program

  before(() => {
    const { config } = ts.readConfigFile(join(root, 'tsconfig.json'), ts.sys.readFile)
    const { options } = ts.convertCompilerOptionsFromJson(config.compilerOptions, root)
    program = createProgram([...paths, samplePath], options, new Map([[samplePath, sample]]))
  })

  it('cannot reject: handle the error, or use `inBackground` (src/base/background.ts)', () => {
    const files = paths.map((path) => program.getSourceFile(path)!)
    expect(unheldPromises(program, files)).to.deep.equal([])
  })

  it('are detected in each of their forms', () => {
    const found = unheldPromises(program, [program.getSourceFile(samplePath)!])
    const marked = sample.split('\n').flatMap((line, at) => (line.endsWith('//') ? [at + 1] : []))
    expect(found.map((line) => Number(/:(\d+): /.exec(line)![1]))).to.deep.equal(marked)
  })
})

/** Tests the comparison of types on small packages. In each case, `«old¦current»` marks what differs between the two. */
import { mkdtempSync, realpathSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { comparePackages } from './support/compare-packages.js'

const takes = 'function f(a: A): void;'
const gives = 'function g(): A;'

/** The declarations, followed by the breaks that they contain. */
const cases: [string, ...string[]][] = [
  ['«interface A {}¦» const b: 1', 'A: is no longer exported from p'],
  ['class A {} export «¦type» { A }', 'A: is no longer exported from p'],
  [`${takes} interface A { «¦x: 1; y?: 1» }`, 'A.x: is new and required'],
  [`${gives} interface A { «¦x: 1» }`],
  ['interface A { «¦x: 1;» y«¦?»: 1 }', 'A.x: is new and required', 'A.y: is now optional'],
  ['function f(a: Partial<A>): void; interface A { y«¦?»: 1; «¦x: 1» }', 'A.x: is new and required'],
  [`${takes} interface A { «x?: 1;¦» y«?¦»: 1 }`, 'A.x: was removed', 'A.y: is now required'],
  [`${takes} interface A { x?: 1 «| undefined¦» }`, 'A.x: no longer accepts undefined'],
  [`${takes} interface A { x: 1 «| 2¦»; y: 1 «¦| 2» }`, 'A.x: no longer accepts 2'],
  [`${gives} interface A { x: 1 «| 2¦»; y: 1 «¦| 2» }`, 'A.y: may now be 2'],
  [`${gives} interface A { x: «any¦unknown»; «¦readonly» y: 1 }`, 'A.x: may now be unknown', 'A.y: is now readonly'],
  [`${gives} interface A { m(x: 1 «| 2¦»): void }`, 'A.m: no longer accepts 2'],
  [`${takes} interface A { m(x: 1 «¦| 2»): void; n(«¦x: 1»): void }`, 'A.m: may now be 2'],
  ['function f(run: (x: 1«, y: 1¦») => void): void', 'f: is called with fewer arguments'],
  ['function f(run: () => «void¦number»): void', 'f: no longer accepts void'],
  ['function f(x«?¦»: unknown): void', 'f: requires more arguments'],
  ['function f(«x?: 1¦»): void; function g(«¦x?: 1»): «void¦1»', 'f: takes fewer arguments'],
  ['function f(...x: (1 «| 2¦»)[]): void', 'f: no longer accepts 2'],
  ['function f(x: 1): void; «function f(x: 2): void¦»', 'f: no longer accepts 2'],
  ['«¦function f(x: 2): 2;» function f(x: 1): 1'],
  ['«function f(x: 1 | 2): void¦function f(x: 1): void; function f(x: 2): void»', 'f: no longer accepts 2'],
  [`${takes} class A { #private; private «x¦y»; «¦m(): void» }`],
  [`${takes} class A { «¦private» m(): void; «static s: 1¦» }`, 'A.m: was removed', 'A.s: was removed'],
  ['class A { «¦private» constructor() }', 'A: can no longer be called'],
  [`${takes} «interface¦class» A { «¦#private» }`, 'A: no longer accepts A', 'f: no longer accepts A'],
  ['function f(a: Handle): void; interface Handle { «x¦y»(): 1 }', 'Handle.x: was removed'],
  ['function f(a: Handle): void; interface Handle { «¦x: 1» }', 'Handle.x: is new and required'],
  ['function f<T, U>(x: T, y: U): «T¦U»', 'f: may now be U'],
  ['function f<T extends 1 «| 2¦»>(x: T): T', 'f: no longer accepts 2'],
  ['function f<T«¦, U = 1»>(x: T): «T¦U extends 1 ? T : null»'],
  ['function f<T>(x: T): T extends 1 ? «1¦2» : null', 'f: may now be 2'],
  ['function f<T>(x: T & { «y?: 1;¦» z: 1 }): void', 'f.x.y: was removed'],
  ['interface A<T«¦, U»> {}', 'A: takes another number of type arguments'],
  ['function g(): A<1>; interface A<T = «1¦2»> { x: T }', 'A.x: may now be 2'],
  ['class A<T> { grow<U>(): A<[T, U]>; «x: T¦» }', 'A.x: was removed'],
  ['function f(): Promise<Map<1, { «x: 1¦» }[]>>', 'f.x: was removed'],
  [
    'function f(x: «readonly¦» 1[]): «¦readonly» 2[]',
    'f: may now be readonly 2[]',
    'f: no longer accepts readonly 1[]',
  ],
  ['function f(): Record<string, «1¦2»>', 'f: may now be 2'],
  ['function f(x: string «¦& { brand?: 1 }»): void'],
  ['function f(x: string «¦& { brand: 1 }»): void', 'f.x.brand: is new and required'],
  [`${gives} type A = { kind: 1; «x: 1¦» } | { kind: 2 }`, 'A.x: was removed'],
  [`${gives} type A = { kind: 1 } | { kind: 2 } «¦| { kind: 3 }»`, 'A: may now be { kind: 3; }'],
  [
    "import { EventEmitter } from 'node:events'; class A extends EventEmitter<{ «x: [];¦» y: [«1¦2»] }> {}",
    'A.x: was removed',
    'A.y: may now be 2',
  ],
]

describe('the comparison of types', () => {
  let root: string

  before(() => {
    root = realpathSync(mkdtempSync(join(tmpdir(), 'quorate-types-')))
  })

  after(() => rmSync(root, { recursive: true, force: true }))

  function compare(text: string, currentName = 'p'): string[] {
    const packageOf = (side: string, name: string) => {
      const directory = mkdtempSync(join(root, 'package-'))
      // A declaration module without a list of exports exports everything.
      writeFileSync(join(directory, 'index.d.mts'), `export const version: 1\n${text.replace(/«(.*?)¦(.*?)»/g, side)}`)
      return { directory, entryPoints: new Map([[name, 'index.mjs']]) }
    }
    return comparePackages(packageOf('$1', 'p'), packageOf('$2', currentName), (name) => name === 'Handle')
  }

  for (const [text, ...breaks] of cases)
    it(`${breaks.length > 0 ? 'rejects' : 'accepts'} ${text}`, () => {
      expect(compare(text)).to.deep.equal(breaks)
    })

  it('rejects a removed entry point', () => {
    expect(compare('', 'q')).to.deep.equal(['p: was removed'])
  })

  it('throws for a type that it cannot find', () => {
    expect(() => compare('const a: «1¦Missing»')).to.throw('does not exist')
  })
})

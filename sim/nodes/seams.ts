/**
 * Seams replace public methods of production classes for the duration of a run. The oracle uses them to observe running
 * nodes, and mutations use them to inject bugs. Production code therefore needs no test hooks, and the simulator runs
 * the code that ships.
 *
 * Invariants:
 * 1. `remove` restores every class to its original state.
 * 2. A replacement calls the method that it replaced exactly once, unless it is an injected bug.
 * 3. A process has only one run at a time.
 */

// biome-ignore lint/suspicious/noExplicitAny: stands for a method of any class
export type AnyMethod = (...parameters: any[]) => unknown

/** The names of a class's methods. */
type MethodName<Instance> = {
  [Name in keyof Instance]: Instance[Name] extends AnyMethod ? Name : never
}[keyof Instance]
/** A method's type as a function with an explicit `this`. */
type Method<Instance, Name extends keyof Instance> = Instance[Name] extends (
  ...parameters: infer Parameters
) => infer Result
  ? (this: Instance, ...parameters: Parameters) => Result
  : never

export class Seams {
  readonly #undo: (() => void)[]

  /** With a `parent`, the replacements of both are removed together, in the reverse order of their installation. */
  constructor(parent?: Seams) {
    this.#undo = parent === undefined ? [] : parent.#undo
  }

  /**
   * Replaces a method.
   *
   * @example
   * seams.replace(LogStore, 'write', (write) => function (works) { return write.call(this, works) })
   */
  replace<Instance extends object, Name extends MethodName<Instance>>(
    target: { readonly prototype: Instance },
    name: Name,
    make: (original: Method<Instance, Name>) => Method<Instance, Name>,
  ): void {
    const descriptor = Object.getOwnPropertyDescriptor(target.prototype, name)
    if (descriptor === undefined)
      throw new Error(`Cannot replace method "${String(name)}": the class does not define it`)
    Object.defineProperty(target.prototype, name, {
      ...descriptor,
      value: this.build(descriptor.value, (original) => make(original as Method<Instance, Name>)),
    })
    this.#undo.push(() => Object.defineProperty(target.prototype, name, descriptor))
  }

  /** Replaces the value that a getter returns. */
  replaceGetter<Instance extends object, Name extends keyof Instance>(
    target: { readonly prototype: Instance },
    name: Name,
    make: (instance: Instance, original: Instance[Name]) => Instance[Name],
  ): void {
    const descriptor = Object.getOwnPropertyDescriptor(target.prototype, name)
    const original = descriptor?.get
    if (descriptor === undefined || original === undefined)
      throw new Error(`Cannot replace getter "${String(name)}": the class does not define it`)
    const get = function (this: Instance): Instance[Name] {
      return make(this, original.call(this) as Instance[Name])
    }
    Object.defineProperty(target.prototype, name, { ...descriptor, get: this.build(original, () => get) })
    this.#undo.push(() => Object.defineProperty(target.prototype, name, descriptor))
  }

  /** Reports each new instance of an error class, whether or not it is thrown, and wherever it is caught. */
  observeErrors(target: new (...parameters: never[]) => Error, onCreated: (error: Error) => void): void {
    // A constructor cannot be replaced, but `super()` looks up the parent class at each call.
    const Parent = Object.getPrototypeOf(target) as new (...parameters: unknown[]) => Error
    class Observed extends Parent {
      constructor(...parameters: unknown[]) {
        super(...parameters)
        onCreated(this)
      }
    }
    Object.setPrototypeOf(target, Observed)
    this.#undo.push(() => Object.setPrototypeOf(target, Parent))
  }

  /** Returns the function that takes the place of a method or getter. */
  protected build(original: AnyMethod, make: (original: AnyMethod) => AnyMethod): AnyMethod {
    return make(original)
  }

  remove(): void {
    for (const undo of this.#undo.reverse()) undo()
    this.#undo.length = 0
  }
}

/**
 * Finds promises that can reject while nothing handles them. It uses the type checker, and follows calls into the
 * functions of the program.
 *
 * A promise is *unheld* if it is discarded (as a statement, with `void`, or as the result of a callback that should
 * return nothing), or stored without being awaited, returned or given a handler in the same function. That is allowed
 * only if the promise cannot reject:
 * - it ends with a rejection handler that does not throw, or
 * - it comes from a function in which each `throw`, and each awaited or returned promise that can reject, is caught.
 *
 * A synchronous call is traced only if it receives a caught error. Other exceptions are bugs, as they are in a timer.
 */
import ts from 'typescript'

/** Returns a line `path:line: code` for each unheld promise in these files that can reject. */
export function unheldPromises(program: ts.Program, files: readonly ts.SourceFile[]): string[] {
  const analysis = new Analysis(program.getTypeChecker())
  const found: string[] = []
  const visit = (node: ts.Node): void => {
    if (analysis.isViolation(node)) {
      const file = node.getSourceFile()
      const { line } = file.getLineAndCharacterOfPosition(node.getStart())
      found.push(`${file.fileName}:${line + 1}: ${node.getText().split('\n')[0]}`)
    }
    ts.forEachChild(node, visit)
  }
  for (const file of files) visit(file)
  return found
}

type FunctionWithBody = ts.FunctionLikeDeclaration & { readonly body: ts.ConciseBody }

class Analysis {
  readonly #checker: ts.TypeChecker
  readonly #failures = new Map<ts.Node, boolean>()

  constructor(checker: ts.TypeChecker) {
    this.#checker = checker
  }

  isViolation(node: ts.Node): boolean {
    if (ts.isVoidExpression(node)) return this.#mayReject(node.expression)
    if (ts.isExpressionStatement(node)) {
      const { expression } = node
      return isAssignment(expression)
        ? this.#isStoredUnheld(expression.left, expression.right)
        : this.#mayReject(expression)
    }
    if (ts.isVariableDeclaration(node) && node.initializer) return this.#isStoredUnheld(node.name, node.initializer)
    if (ts.isArrowFunction(node) || ts.isFunctionExpression(node))
      return this.#isResultIgnored(node) && this.#mayFail(node)
    return false
  }

  /** Whether a function returns a promise to a caller that expects no result. */
  #isResultIgnored(callback: ts.ArrowFunction | ts.FunctionExpression): boolean {
    // The declared type of `finally` says `void`, but it waits for its callback.
    if (ts.isCallExpression(callback.parent) && methodOf(callback.parent) === 'finally') return false
    const [expected] = this.#checker.getContextualType(callback)?.getNonNullableType().getCallSignatures() ?? []
    if (expected === undefined || (expected.getReturnType().flags & ts.TypeFlags.Void) === 0) return false
    return isPromise(this.#checker.getSignatureFromDeclaration(callback)!.getReturnType())
  }

  #isStoredUnheld(target: ts.Node, value: ts.Expression): boolean {
    // A promise that already has a name was checked where it got that name.
    if (!ts.isCallExpression(value) && !ts.isNewExpression(value)) return false
    if (!this.#mayReject(value)) return false
    const name = target.getText()
    const isHeldIn = (node: ts.Node): boolean =>
      (node !== target && node.kind === target.kind && node.getText() === name && isConsumed(node)) ||
      (ts.forEachChild(node, isHeldIn) ?? false)
    return !isHeldIn(ts.findAncestor(target, hasBody) ?? target.getSourceFile())
  }

  #mayReject(node: ts.Expression): boolean {
    if (ts.isParenthesizedExpression(node) || ts.isAsExpression(node)) return this.#mayReject(node.expression)
    if (ts.isConditionalExpression(node)) return this.#mayReject(node.whenTrue) || this.#mayReject(node.whenFalse)
    if (ts.isAwaitExpression(node) || !isPromise(this.#checker.getTypeAtLocation(node))) return false
    if (ts.isNewExpression(node)) {
      const executor = node.arguments?.[0]
      return executor === undefined || !hasBody(executor) || executor.parameters.length > 1
    }
    if (!ts.isCallExpression(node)) return true
    if (/^Promise\.(allSettled$|resolve$)/.test(node.expression.getText()))
      return methodOf(node) === 'resolve' && node.arguments.some((each) => this.#mayReject(each))
    const [first] = node.arguments
    if (node.expression.getText() === 'Promise.all' && first && ts.isArrayLiteralExpression(first))
      return first.elements.some((each) => ts.isSpreadElement(each) || this.#mayReject(each))
    const method = methodOf(node)
    if (method === 'then' || method === 'catch' || method === 'finally') {
      const isCaught = method === 'catch' || node.arguments.length === 2
      const source = (node.expression as ts.PropertyAccessExpression).expression
      return node.arguments.some((each) => this.#mayHandlerFail(each)) || (!isCaught && this.#mayReject(source))
    }
    const callee = this.#checker.getResolvedSignature(node)?.declaration
    return callee === undefined || !hasBody(callee) || this.#mayFail(callee)
  }

  #mayHandlerFail(handler: ts.Expression): boolean {
    const [signature] = this.#checker.getTypeAtLocation(handler).getCallSignatures()
    if (signature?.declaration === undefined) return false
    return hasBody(signature.declaration) ? this.#mayFail(signature.declaration) : isPromise(signature.getReturnType())
  }

  /** Whether a call passes a caught error on to a synchronous function that can throw. */
  #mayRethrow(call: ts.CallExpression): boolean {
    if (!call.arguments.some((each) => /^(error|cause|reason)$/.test(each.getText()))) return false
    const callee = this.#checker.getResolvedSignature(call)?.declaration
    return (
      callee !== undefined &&
      hasBody(callee) &&
      !isPromise(this.#checker.getTypeAtLocation(call)) &&
      this.#mayFail(callee)
    )
  }

  /** Whether a function has a `throw`, or awaits or returns a promise that can reject, without catching the error. */
  #mayFail(declaration: FunctionWithBody): boolean {
    const known = this.#failures.get(declaration)
    if (known !== undefined) return known
    // Recursion adds no failure of its own.
    this.#failures.set(declaration, false)
    const fails = (node: ts.Node, isCaught: boolean): boolean => {
      if (hasBody(node)) return false
      // A promise that is returned without `await` escapes the `catch` around it.
      if (ts.isReturnStatement(node) && node.expression && this.#mayReject(node.expression)) return true
      if (!isCaught) {
        if (ts.isThrowStatement(node) || (ts.isForOfStatement(node) && node.awaitModifier)) return true
        if (ts.isAwaitExpression(node) && this.#mayReject(node.expression)) return true
        if (ts.isCallExpression(node) && this.#mayRethrow(node)) return true
      }
      const guarded = ts.isTryStatement(node) && node.catchClause ? node.tryBlock : null
      return ts.forEachChild(node, (child) => fails(child, isCaught || child === guarded)) ?? false
    }
    const { body } = declaration
    const result = fails(body, false) || (!ts.isBlock(body) && this.#mayReject(body))
    this.#failures.set(declaration, result)
    return result
  }
}

/** Whether a reference to a promise gives it a handler, or passes it on to code that awaits it. */
function isConsumed(reference: ts.Node): boolean {
  const { parent } = reference
  if (ts.isPropertyAccessExpression(parent)) return ['then', 'catch', 'finally'].includes(parent.name.text)
  if (ts.isCallExpression(parent) && /^(inBackground|Promise\.resolve)$/.test(parent.expression.getText())) return true
  const user = ts.findAncestor(parent, (node) => ts.isAwaitExpression(node) || ts.isStatement(node))
  return user !== undefined && (ts.isAwaitExpression(user) || ts.isReturnStatement(user))
}

function isPromise(type: ts.Type): boolean {
  return type.isUnion() ? type.types.some(isPromise) : /^Promise(Like)?$/.test(type.getSymbol()?.name ?? '')
}

function hasBody(node: ts.Node): node is FunctionWithBody {
  return ts.isFunctionLike(node) && 'body' in node && node.body !== undefined
}

function isAssignment(node: ts.Node): node is ts.BinaryExpression {
  if (!ts.isBinaryExpression(node)) return false
  const { kind } = node.operatorToken
  return kind >= ts.SyntaxKind.FirstAssignment && kind <= ts.SyntaxKind.LastAssignment
}

function methodOf({ expression }: ts.CallExpression): string | undefined {
  return ts.isPropertyAccessExpression(expression) ? expression.name.text : undefined
}

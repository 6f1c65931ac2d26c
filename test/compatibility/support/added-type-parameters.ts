/**
 * Rewrites declarations as an old program sees them: a type parameter that a function has gained is replaced by its
 * default. The compiler's API cannot instantiate a signature, so conditional types would otherwise stay unevaluated.
 */
import ts from 'typescript'
import { pathOf } from './type-shapes.js'

function descendantsOf(node: ts.Node, found: ts.Node[] = []): ts.Node[] {
  node.forEachChild((child) => {
    found.push(child)
    descendantsOf(child, found)
  })
  return found
}

/** Returns a function that gives the rewritten text of a current file. */
export function withoutAddedTypeParameters(oldFiles: readonly ts.SourceFile[]): (file: ts.SourceFile) => string {
  const oldCounts = new Map<string, number>()
  for (const node of oldFiles.flatMap((file) => descendantsOf(file)).filter(ts.isFunctionLike))
    oldCounts.set(pathOf(node), Math.max(oldCounts.get(pathOf(node)) ?? 0, node.typeParameters?.length ?? 0))

  const defaultOf = (node: ts.Node): ts.TypeNode | undefined => {
    if (!ts.isTypeReferenceNode(node)) return undefined
    for (let owner = node.parent; !ts.isSourceFile(owner); owner = owner.parent) {
      const parameters = (ts.isFunctionLike(owner) && owner.typeParameters) || []
      const index = parameters.findIndex(({ name }) => name.text === node.getText())
      if (index >= 0)
        return index >= (oldCounts.get(pathOf(owner)) ?? parameters.length) ? parameters[index]!.default : undefined
    }
    return undefined
  }
  return (file) =>
    descendantsOf(file).reduceRight((text, node) => {
      const replacement = defaultOf(node)?.getText()
      return replacement === undefined
        ? text
        : `${text.slice(0, node.getStart())}(${replacement})${text.slice(node.end)}`
    }, file.text)
}

/**
 * Reads what a function keeps out of sight: the target of `bind` or of a proxy, and the variables of a closure.
 *
 * Invariant: no code of the application runs. The inspector's session stays in this thread, and opens no port.
 */
import type { Runtime, Session } from 'node:inspector'

const slot = 'quorate.inspected'

/** Returns the named variables and internal slots, such as `[[TargetFunction]]`, or none without an inspector. */
export function internalsOf(subject: unknown, names: readonly string[]): Map<string, unknown> {
  const found = new Map<string, unknown>()
  // Deno would ask the user for a permission.
  if ('Deno' in globalThis) return found
  let session: Session | undefined
  try {
    session = new (process.getBuiltinModule('node:inspector').Session)()
    session.connect()
    Reflect.set(globalThis, Symbol.for(slot), { subject, found })
    copyInternals(session, names)
  } catch {
    // Other runtimes and the permission model have no inspector.
  } finally {
    Reflect.deleteProperty(globalThis, Symbol.for(slot))
    session?.disconnect()
  }
  return found
}

function copyInternals(session: Session, names: readonly string[]): void {
  const post = <Result>(method: string, params: object): Result => {
    let response: unknown
    // A session of the same thread responds synchronously.
    session.post(`Runtime.${method}`, params, (_, result) => (response = result))
    return response as Result
  }
  const remote = (name: string) =>
    post<Runtime.EvaluateReturnType>('evaluate', { expression: `globalThis[Symbol.for('${slot}')].${name}` }).result
  const read = (object: Runtime.RemoteObject) =>
    post<Runtime.GetPropertiesReturnType>('getProperties', { objectId: object.objectId, ownProperties: true })
  const slots = read(remote('subject')).internalProperties ?? []
  const chain = slots.find(({ name }) => name === '[[Scopes]]')?.value
  const variables = (chain ? read(chain).result : []).flatMap(({ value }) =>
    value?.objectId && value.description !== 'Global' ? read(value).result : [],
  )
  for (const name of names) {
    // The innermost scope comes first.
    const objectId = [...slots, ...variables].find((each) => each.name === name)?.value?.objectId
    if (objectId === undefined) continue
    post('callFunctionOn', {
      objectId: remote('found').objectId,
      functionDeclaration: 'Map.prototype.set',
      arguments: [{ value: name }, { objectId }],
    })
  }
}

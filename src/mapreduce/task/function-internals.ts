/**
 * Reads what a function keeps out of sight: the target of `bind` or of a proxy, and the variables of a closure.
 *
 * Invariant: no code of the application runs. The inspector's session stays in this thread, and opens no port.
 */
import type { Runtime, Session } from 'node:inspector'

type Properties = Runtime.GetPropertiesReturnType & { privateProperties?: Runtime.InternalPropertyDescriptor[] }

const slot = 'quorate.inspected'

/** Returns the named variables, private fields and slots, such as `[[Target]]`, or none without an inspector. */
export function internalsOf(subject: unknown, names: readonly string[]): Map<string, unknown> {
  const found = new Map<string, unknown>()
  // Deno would ask the user for a permission.
  if ('Deno' in globalThis) return found
  let session: Session | undefined
  try {
    session = new (process.getBuiltinModule('node:inspector').Session)()
    session.connect()
    Reflect.set(globalThis, Symbol.for(slot), { subject, found })
    copyInternals(session, names, found)
  } catch {
    // Other runtimes and the permission model have no inspector.
  } finally {
    Reflect.deleteProperty(globalThis, Symbol.for(slot))
    session?.disconnect()
  }
  return found
}

function copyInternals(session: Session, names: readonly string[], found: Map<string, unknown>): void {
  const post = <Result>(method: string, params: object): Result => {
    let response: unknown
    // A session of the same thread responds synchronously.
    session.post(`Runtime.${method}`, params, (_, result) => (response = result))
    return response as Result
  }
  const remote = (name: string) =>
    post<Runtime.EvaluateReturnType>('evaluate', { expression: `globalThis[Symbol.for('${slot}')].${name}` }).result
  const read = (object: Runtime.RemoteObject) =>
    post<Properties>('getProperties', { objectId: object.objectId, ownProperties: true })
  const { internalProperties = [], privateProperties = [] } = read(remote('subject'))
  const slots = [...internalProperties, ...privateProperties]
  const chain = slots.find(({ name }) => name === '[[Scopes]]')?.value
  const variables = (chain ? read(chain).result : []).flatMap(({ value }) =>
    value?.objectId && value.description !== 'Global' ? read(value).result : [],
  )
  for (const name of names) {
    // The innermost scope comes first.
    const { objectId, value } = [...slots, ...variables].find((each) => each.name === name)?.value ?? {}
    if (value !== undefined) found.set(name, value)
    if (objectId === undefined) continue
    post('callFunctionOn', {
      objectId: remote('found').objectId,
      functionDeclaration: 'Map.prototype.set',
      arguments: [{ value: name }, { objectId }],
    })
  }
}

/**
 * Reports the arguments that the methods of abstract-level drop. Its first version took callbacks, and the current one
 * treats a function in place of the options as no options.
 */
import { replaceMethod } from '../base/public-calls.js'
import { checkSurplus, type Method, warnOfIgnored } from '../base/surplus-arguments.js'

/** The last parameter of each method is its options. */
// biome-ignore format: one name per line would take a screen
const parameterCounts = {
  open: 1, close: 0, get: 2, getMany: 2, has: 2, hasMany: 2, put: 3, del: 2, batch: 2, clear: 1, iterator: 1, keys: 1,
  values: 1, sublevel: 2,
}

export function checkedLevelMethods(prototype: object): void {
  for (const [name, parameters] of Object.entries(parameterCounts)) {
    const method: Method = Reflect.get(prototype, name)
    const call = `db.${name}`
    replaceMethod(prototype, name, function (this: unknown, ...args) {
      checkSurplus(call, parameters, args)
      if (typeof args[parameters - 1] === 'function') warnOfIgnored(call, parameters - 1, args[parameters - 1])
      return method.apply(this, args)
    })
  }
}

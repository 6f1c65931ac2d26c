/** Calls a Standard Schema, and turns its issues into an error. */
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import type { SchemaIssue, StandardSchema } from '../types.js'
import { synchronous } from '../user-functions.js'

/** Returns the schema's output. Throws InvalidArgumentError `INVALID_VALUE`, or what the schema throws. */
export type Validate<Output = unknown> = (input: unknown) => Output

const maxShownIssues = 5

/** Throws InvalidArgumentError if the argument is no Standard Schema. */
export function validatorOf<Output>(schema: StandardSchema<unknown, Output>): Validate<Output> {
  const standard = schema?.['~standard']
  if (standard?.version !== 1 || typeof standard.validate !== 'function')
    throw new InvalidArgumentError(
      `Expected \`schema\` to be a Standard Schema, such as one of zod, Valibot or ArkType, got ${describe(schema)}`,
    )
  return (input) => {
    // zod also returns a promise if a function of a synchronous schema throws.
    const result = synchronous<{ readonly value?: Output; readonly issues?: readonly SchemaIssue[] | undefined }>(
      standard.validate(input),
      'a function of the schema has thrown, or the schema',
    )
    if (!result.issues) return result.value as Output
    const issues = Array.from(result.issues)
    const shown = issues.slice(0, maxShownIssues).map(describeIssue).join('; ')
    throw new InvalidArgumentError(`The value does not match the schema: ${shown}`, 'INVALID_VALUE', {
      cause: { issues },
    })
  }
}

function describeIssue({ message, path = [] }: SchemaIssue): string {
  const names = Array.from(path, (segment) => String(typeof segment === 'object' ? segment.key : segment))
  return names.length === 0 ? message : `${names.join('.')}: ${message}`
}

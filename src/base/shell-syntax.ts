/**
 * Refuses a path that was written for a shell or a template, but has not passed through one. Environment files,
 * unit files and manifests each expand another syntax, and what is left names a directory that nobody has mounted.
 *
 * Invariant: an error does not repeat the value, because a secret may have been put in its place.
 */
import { InvalidArgumentError } from './errors.js'

/** A quote within a name, as in `o'brien`, is none of these. A list separates its paths with `,` and `=`. */
const leftovers = [
  [/(?:^|[/\\,=])\s*["'`‘“]|["'`’”]\s*(?:$|[/\\,])/, 'has quotes: remove them'],
  [/\$[A-Za-z_{(]|%[A-Za-z_]\w*%|\{\{.*\}\}/, 'has a variable that was not expanded: write its value'],
  [/(?:^|[,=])\s*~|[/\\]~(?:$|[/\\])/, 'has a "~", which only a shell expands: write the full path'],
] as const

/** `label` names the setting. Throws InvalidArgumentError. */
export function refuseShellSyntax(label: string, text: string): void {
  const [, problem] = leftovers.find(([pattern]) => pattern.test(text)) ?? []
  if (problem !== undefined) throw new InvalidArgumentError(`${label} ${problem}`)
}

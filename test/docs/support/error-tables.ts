/** Reads the tables of error codes in the manual. */
import { read } from './pages.js'

/** Returns the first two cells of each row: a class and its codes. */
export function errorRows(): string[] {
  return read('docs/errors.md').match(/^\| `(?:\w+Error|RetryLater)` \| `[^|]*\|/gm) ?? []
}

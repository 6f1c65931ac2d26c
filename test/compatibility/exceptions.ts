/**
 * The changes that the examples of the last release's manual need on the current build.
 * docs/internals/compatibility.md explains when to add one.
 *
 * Invariant: the tests fail for an entry that is not needed, or whose upgrade step is not in the changelog.
 */
import type { ExampleException } from './support/released-manual.js'

export const exampleExceptions: readonly ExampleException[] = []

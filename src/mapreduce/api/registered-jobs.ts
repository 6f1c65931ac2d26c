/**
 * What the compiler knows of the jobs that a program registers: types alone.
 *
 * Invariant: a program that says nothing of its jobs may name any, with any parameters.
 */

import type { ReadyJobName } from './built-in-jobs.js'
import type { JobDefinition } from './job.js'

/**
 * The modules of a program's jobs by their names. A program that adds its own has names and parameters checked wherever
 * it runs a job:
 *
 * ```ts
 * declare module 'quorate/mapreduce' {
 *   interface RegisteredJobs {
 *     sales: typeof import('./sales.js')
 *   }
 * }
 * ```
 */
// biome-ignore lint/suspicious/noEmptyInterface: programs add to it.
export interface RegisteredJobs {}

/**
 * The names that a job may be run by: those registered and those that are always there; any, when none is registered.
 */
export type JobName = [keyof RegisteredJobs] extends [never] ? string : keyof RegisteredJobs | ReadyJobName

/** The `params` of a job. */
export type ParamsOf<Name extends string> = Name extends keyof RegisteredJobs
  ? RegisteredJobs[Name] extends { readonly default: JobDefinition<infer _Key, infer _Value, infer _Out, infer Params> }
    ? Params
    : unknown
  : unknown

/** Makes `params` required for a job that cannot do without. */
export type NeededParams<Name extends string> =
  undefined extends ParamsOf<Name> ? unknown : { readonly params: ParamsOf<Name> }

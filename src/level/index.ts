/** The entry point `quorate/level`: a store as an abstract-level database. Its guarantees are in docs/integrations/level.md. */

export type { LevelErrorCode } from '../base/error-codes.js'
export type * from '../kv/kv.js'
export { LevelError } from './errors.js'
export type * from './options.js'
export { QuorateLevel } from './quorate-level.js'

/**
 * A TaskMapper takes the place of `map` in a built-in job that adds records up by itself. An `emit` for each record,
 * with its checks and its copy, costs more than such a job does.
 *
 * Invariant: it gives the result of the job's `map`. With `skipBadRecords`, that runs instead, so that a bad record
 * leaves nothing behind.
 */
import type { AnyJob, InputRecord, MapContext } from './job.js'

/** Takes a regular row of CSV after the first, as its cells in the order of the job's `fields`. It may change the array. */
export type MapCells = (cells: string[], file: Pick<InputRecord, 'key'>) => void

export interface TaskMapper {
  map(record: InputRecord): void
  readonly mapCells: MapCells
  /** Emits what has been added up. */
  flush(): void
}

const key = Symbol.for('quorate.mapreduce.mapper')

/** Spread it into a job's definition. */
export function withMapper<Value, Params>(create: (context: MapContext<string, Value, Params>) => TaskMapper): object {
  return { [key]: create }
}

/** Spread into a copy of a job, it makes the job's mapper announce each record. Rows of cells are not announced. */
export function withObservedMapper(job: AnyJob, onRecord: (record: InputRecord) => void): object {
  if (!(key in job)) return {}
  return withMapper((context) => {
    const mapper = mapperOf(job, context)!
    const map = (record: InputRecord): void => {
      onRecord(record)
      mapper.map(record)
    }
    return { ...mapper, map }
  })
}

export function mapperOf(job: AnyJob, context: MapContext<string, unknown>): TaskMapper | undefined {
  return (job as { [key]?: (context: unknown) => TaskMapper })[key]?.(context)
}

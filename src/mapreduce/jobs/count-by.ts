/**
 * The built-in job `count-by` counts the records for each value of a column, in CSV, JSON or Parquet. Records that lack
 * the column are counted under `null`, together with those in which it is null.
 */

import { defineJob, type Job, type MapContext, type TaskContext } from '../api/job.js'
import { type TaskMapper, withMapper } from '../api/task-mapper.js'
import { Column, cellText, perTask } from './column.js'
import { HeldGroups } from './held-groups.js'
import { sum } from './sum.js'

export interface CountByParams {
  readonly column: string
}

const columnOf = perTask((context: TaskContext<CountByParams>) => new Column(String(context.params.column), context))

function createCounter(context: MapContext<string, number, CountByParams>): TaskMapper {
  const column = columnOf(context)
  const groups = new HeldGroups(
    () => ({ count: 0 }),
    (key, { count }) => context.emit(key, count),
  )
  return {
    map: (record) => void groups.totalOf(cellText(column.read(record))).count++,
    mapCells: (cells) => void groups.totalOf(cells[0]!).count++,
    flush: () => groups.flush(),
  }
}

export function countBy(name: string, input: 'auto' | 'json'): Job<string, number, number, CountByParams> {
  return defineJob<string, number, number, CountByParams>({
    name,
    input,
    fields: ({ column }) => [String(column)],
    map: (record, context) => context.emit(cellText(columnOf(context).read(record)), 1),
    ...withMapper(createCounter),
    ...sum,
  })
}

export default countBy('count-by', 'auto')

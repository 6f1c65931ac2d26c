/**
 * The built-in job `aggregate` groups records by some columns and summarizes others, like `GROUP BY` in SQL. Its parts
 * are in the directory of the same name.
 */

import type { AggregateParams, AggregateRow } from '../api/aggregate-params.js'
import { defineJob, type TaskContext } from '../api/job.js'
import { withMapper } from '../api/task-mapper.js'
import { asTable } from '../task/table-format.js'
import { partitionOf } from './aggregate/group-keys.js'
import { Mapper } from './aggregate/mapper.js'
import { queryOf } from './aggregate/query.js'
import { Reducer } from './aggregate/reducer.js'
import { merge, type Summary } from './aggregate/summary.js'
import { perTask } from './column.js'

const mapperOf = perTask((context: TaskContext<AggregateParams>) => new Mapper(queryOf(context.params), context))
const reducerOf = perTask((context: TaskContext<AggregateParams>) => new Reducer(queryOf(context.params)))

export default defineJob<string, Summary, AggregateRow, AggregateParams>({
  name: 'aggregate',
  input: 'auto',
  fields: (params) => [...queryOf(params).inputs],
  unordered: true,
  map: (record, context) => mapperOf(context).map(record, context.emit),
  ...withMapper<Summary, AggregateParams>((context) => mapperOf(context).holdGroups(context.emit)),
  combine: merge,
  partition: partitionOf,
  streamValues: true,
  reduce: (key, summaries, context) => reducerOf(context).reduce(key, summaries, context.emit),
  ...asTable(queryOf),
})

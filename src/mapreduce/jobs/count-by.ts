/** The built-in job `count-by` counts the records for each value of a column, in CSV or JSON Lines. */
import { InvalidArgumentError } from '../../base/errors.js'
import { defineJob, type InputRecord, type Job, type MapContext } from '../api/job.js'
import { sum } from './sum.js'

export interface CountByParams {
  readonly column: string
}

function map({ value }: InputRecord, { emit, params: { column } }: MapContext<string, number, CountByParams>): void {
  const isRow = typeof value === 'object' && value !== null
  if (!isRow || !Object.hasOwn(value, column)) {
    const names = isRow ? Object.keys(value).slice(0, 50).join(', ') : 'none'
    throw new InvalidArgumentError(`The record has no column ${column}; its columns are: ${names}`, 'INVALID_RECORD')
  }
  const found: unknown = value[column]
  emit(typeof found === 'string' ? found : JSON.stringify(found), 1)
}

export function countBy(name: string, input: 'csv' | 'json'): Job<string, number, number, CountByParams> {
  return defineJob<string, number, number, CountByParams>({ name, input, map, ...sum })
}

export default countBy('count-by', 'csv')

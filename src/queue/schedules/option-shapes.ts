/** The options of the calls for stored schedules. */
import { anything, required, shape, string, waitShape } from '../../base/options/option-kinds.js'
import { group } from '../option-shapes.js'

export const scheduleShapes = {
  schedule: shape({
    ...waitShape,
    cron: required(string),
    timezone: string,
    data: anything,
    group,
    missed: string,
  }),
}

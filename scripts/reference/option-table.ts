/**
 * Collects the shapes that the layers declare, under the names of the sections of the options reference. Several calls
 * may share a shape. The tests of options use the table too.
 */
import { backupShapes } from '../../src/backup/option-shapes.js'
import { waitShape as wait } from '../../src/base/options/option-kinds.js'
import { clusterShapes } from '../../src/cluster/option-shapes.js'
import { kvShapes, limits } from '../../src/kv/option-shapes.js'
import { levelShapes } from '../../src/level/option-shapes.js'
import { lockShapes } from '../../src/lock/option-shapes.js'
import { jobParts, jobShapes } from '../../src/mapreduce/api/option-shapes.js'
import { nodeShapes } from '../../src/node/option-shapes.js'
import { tracingShape } from '../../src/opentelemetry/option-shapes.js'
import { configureShape } from '../../src/queue/limits/changes.js'
import { queueShapes } from '../../src/queue/option-shapes.js'
import { scheduleShapes } from '../../src/queue/schedules/option-shapes.js'
import { handlerShape } from '../../src/status/handler.js'
import { testingShapes } from '../../src/testing/option-shapes.js'
import { transportShapes } from '../../src/transport/option-shapes.js'

export const optionTable = {
  ...backupShapes,
  ...clusterShapes,
  ...kvShapes,
  ...levelShapes,
  ...lockShapes,
  ...jobParts,
  ...jobShapes,
  ...nodeShapes,
  ...queueShapes,
  ...scheduleShapes,
  ...transportShapes,
  configure: configureShape,
  limits,
  memory: testingShapes.memory,
  statusHandler: handlerShape,
  tracing: tracingShape,
  transaction: kvShapes.change,
  getOrPut: kvShapes.change,
  openOutput: kvShapes.read,
  output: kvShapes.viewScan,
  levelBatch: levelShapes.levelPut,
  wait,
  administer: wait,
  closeLocks: wait,
  dropIndex: wait,
  indexGet: wait,
  inspectQueue: wait,
  jobs: wait,
  sync: wait,
  totals: wait,
}

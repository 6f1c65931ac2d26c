/** The table of the commands of `npx quorate`, in the order in which the help lists them. */

import { backup } from './backup.js'
import { check } from './check.js'
import type { Commands } from './command.js'
import { compile } from './compile.js'
import { get, put, remove, scan, watch } from './data.js'
import { indexes } from './indexes.js'
import { jobs } from './jobs/jobs.js'
import { map } from './jobs/map-filter.js'
import { reduce } from './jobs/reduce-filter.js'
import { run } from './jobs/run.js'
import { lock } from './lock.js'
import { locks } from './locks.js'
import { drain, inspect, recover, removeNode, safeToStop, undrain } from './operator.js'
import { failed, queue, retry } from './queue-jobs.js'
import { pause, queues, resume } from './queues.js'
import { keyId, restore, verify } from './restore.js'
import { salvage } from './salvage.js'
import { init, serve } from './serve.js'
import { status } from './status.js'
import { totals } from './totals.js'
import { exportKeys } from './transfer/export.js'
import { importKeys } from './transfer/import.js'

const groups: Readonly<Record<string, Commands>> = {
  Keys: { get, put, delete: remove, scan, watch, export: exportKeys, import: importKeys, indexes, totals },
  'Locks and queues': { lock, locks, queues, queue, failed, retry, pause, resume },
  MapReduce: { run, jobs, map, reduce },
  Cluster: { serve, init, status, 'safe-to-stop': safeToStop, drain, undrain, 'remove-node': removeNode },
  'Backup and repair': { backup, restore, verify, 'key-id': keyId, check, salvage, inspect, recover },
  Installation: { compile },
}

export const commands: Commands = Object.fromEntries(
  Object.entries(groups).flatMap(([group, members]) =>
    Object.entries(members).map(([name, command]) => [name, { ...command, group }]),
  ),
)

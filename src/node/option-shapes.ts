/** The options of opening a node or a local store, and of shutting it down. */

import { archive, restoreFrom } from '../backup/option-shapes.js'
import {
  boolean,
  booleanOr,
  callback,
  httpServer,
  logger,
  nested,
  number,
  record,
  records,
  required,
  runtime,
  shape,
  string,
  strings,
  transport,
  waitShape,
} from '../base/options/option-kinds.js'
import { directory } from '../cluster/option-shapes.js'
import { limits } from '../kv/option-shapes.js'
import { lockSettings } from '../lock/option-shapes.js'
import { tasks } from '../mapreduce/api/option-shapes.js'

/** A local store has no Raft log, and so only these. */
export const localTuning = shape({
  cacheBytes: number,
  recordCacheBytes: number,
  historyBytes: number,
  historyKeepMs: number,
  oldVersionBytes: number,
  sessionTtlMs: number,
})
const tuning = shape({
  electionTimeoutMs: number,
  heartbeatIntervalMs: number,
  maxInflightBytes: number,
  maxAppendBytes: number,
  maxTailBytes: number,
  maxUncommittedBytes: number,
  flushBytes: number,
  flushAfterMs: number,
  compactLogBytes: number,
  compactLogEntries: number,
  snapshotChunkBytes: number,
  snapshotBytesPerSecond: number,
  ...localTuning,
})

const common = shape({
  ...waitShape,
  transport: required(transport),
  clusterId: string,
  requestTimeoutMs: number,
  attemptTimeoutMs: number,
  limits: nested(limits),
  tuning: nested(tuning),
  locks: nested(lockSettings),
  logger,
  runtime,
})
const bootstrap = shape({
  nodes: records,
  groups: number,
  shards: number,
  replicas: number,
  name: string,
  restoreFrom,
})
const diskReserve = booleanOr(nested(shape({ fraction: number, maxBytes: number })))

export const nodeShapes = {
  member: shape({
    ...common,
    ...directory,
    role: string,
    id: string,
    bootstrap: booleanOr(nested(bootstrap)),
    seeds: strings,
    openTimeoutMs: number,
    rejoinIfCorrupt: boolean,
    checkIntervalMs: number,
    zone: string,
    deadAfterMs: number,
    diskReserve,
    longDowntime: string,
    archive,
    thread: boolean,
    ...tasks,
    directoryTimeoutMs: number,
  }),
  client: shape({
    ...common,
    role: string,
    seeds: required(strings),
    openTimeoutMs: number,
    jobStorage: tasks.jobStorage,
  }),
  local: shape({
    ...waitShape,
    ...directory,
    shards: number,
    restoreFrom,
    logger,
    tuning: nested(localTuning),
    diskReserve,
    longDowntime: string,
    archive,
    limits: nested(limits),
    requestTimeoutMs: number,
    locks: common.locks,
    ...tasks,
    directoryTimeoutMs: number,
  }),
  open: shape({
    ...waitShape,
    location: string,
    transport: {
      expected: 'a transport, a function that creates one, or the URL of its module',
      accepts: (value: unknown) => typeof value === 'function' || 'href' in Object(value) || transport.accepts(value),
    },
    env: record,
    ...tasks,
    directoryTimeoutMs: number,
    diskReserve,
    longDowntime: string,
    archive,
    onUpgrade: callback,
    requestTimeoutMs: number,
    attemptTimeoutMs: number,
    openTimeoutMs: number,
    limits: common.limits,
    tuning: common.tuning,
    locks: common.locks,
    logger,
    thread: boolean,
  }),
  shutdown: shape({ ...waitShape, server: httpServer, drainMs: number }),
}

/** The injected bugs of `kv.snapshot()`. */
import { Barriers } from '../../../src/engine/machine/barriers.js'
import { OldVersions, PinPoint } from '../../../src/engine/machine/pins/pin.js'
import { Pins } from '../../../src/engine/machine/pins/pins.js'
import { PinService } from '../../../src/engine/service/pin-service.js'
import { encodePinStep, PinAction, readPinStep } from '../../../src/protocol/messages/pin-protocol.js'
import { PinAttempt } from '../../../src/shard/client/pins/pin-attempt.js'
import type { NodeMutation } from './mutation.js'

export const snapshotMutations: readonly NodeMutation[] = [
  {
    name: 'pin-holds-no-responses',
    violates: ['B2'],
    plan: 'pins',
    description: 'Responses are sent before the other groups have their pins',
    inject: (seams) => seams.replace(Barriers, 'holdForPin', () => () => {}),
  },
  {
    name: 'pin-confirmed-without-hold',
    violates: ['B2'],
    plan: 'pins',
    description: 'A pin is confirmed although its hold has timed out, or its leader has changed',
    inject: (seams) =>
      seams.replace(PinService, 'serve', (serve) => {
        return function (replica, payload, ...rest) {
          const step = readPinStep(payload)
          const changed = step.action === PinAction.confirm ? encodePinStep({ ...step, holdMs: 0 }) : payload
          serve.call(this, replica, changed, ...rest)
        }
      }),
  },
  {
    name: 'pin-ignores-backup',
    violates: ['B3'],
    plan: 'pinsBesideBackups',
    description: 'A snapshot is taken while a backup places its barriers',
    inject: (seams) => {
      let isServingPin = false
      seams.replaceGetter(Barriers, 'last', (_barriers, last) => (isServingPin ? null : last))
      seams.replace(PinService, 'serve', (serve) => {
        return function (...parameters) {
          isServingPin = true
          serve.apply(this, parameters)
          isServingPin = false
        }
      })
    },
  },
  {
    name: 'old-version-overwritten',
    violates: ['P1'],
    plan: 'pins',
    description: 'A key that is deleted and created again loses its old version',
    inject: (seams) =>
      seams.replace(OldVersions, 'add', (add) => {
        return function (version) {
          for (const earlier of this.all) if (earlier.name === version.name) Object.assign(earlier, version)
          add.call(this, version)
        }
      }),
  },
  {
    name: 'old-versions-not-inherited',
    violates: ['P1'],
    plan: 'pins',
    description: 'A pin that ends takes with it the old versions that an older pin needs',
    inject: (seams) =>
      seams.replace(Pins, 'preserve', (preserve) => {
        return function (version, below) {
          if (below === undefined) preserve.call(this, version)
        }
      }),
  },
  {
    name: 'expiry-keeps-no-old-version',
    violates: ['P1'],
    plan: 'pins',
    description: 'A key that expires vanishes from open snapshots',
    inject: (seams) =>
      seams.replace(Pins, 'preserve', (preserve) => {
        return function (version, below) {
          if (version.record?.expiry === undefined) preserve.call(this, version, below)
        }
      }),
  },
  {
    name: 'pin-survives-install',
    violates: ['P1'],
    plan: 'pinsOnLaggingReplicas',
    description: 'A replica keeps its pins although a Raft snapshot has skipped entries',
    inject: (seams) => seams.replace(Pins, 'invalidate', () => () => {}),
  },
  {
    name: 'pin-survives-purge',
    violates: ['P1'],
    plan: 'pinnedMoves',
    description: 'A pin is still read after its shard was purged',
    inject: (seams) => seams.replace(Pins, 'onShardLeft', () => () => {}),
  },
  {
    name: 'pin-omits-committed-part',
    violates: ['P1'],
    plan: 'pinnedTransfers',
    description: 'A snapshot lacks the prepared writes of a transaction that has committed',
    inject: (seams) =>
      seams.replace(PinPoint, 'decide', (decide) => {
        return function () {
          decide.call(this, new Set())
        }
      }),
  },
  {
    name: 'pin-includes-later-commit',
    violates: ['P1'],
    plan: 'pinnedTransfers',
    description: 'A snapshot has the prepared writes of a transaction that commits after it',
    inject: (seams) =>
      seams.replace(PinPoint, 'decide', (decide) => {
        return function () {
          decide.call(this, new Set(this.parts.map(({ id }) => id)))
        }
      }),
  },
  {
    name: 'pin-ignores-other-home',
    violates: ['P1'],
    plan: 'pinnedTags',
    description: 'A snapshot of one group takes a part whose home is elsewhere for uncommitted',
    inject: (seams) =>
      seams.replace(PinAttempt, 'committedIn', () => (reports) => new Set(reports.flatMap(({ commits }) => commits))),
  },
  {
    name: 'cursor-repeats-committed-part',
    violates: ['P2'],
    plan: 'pinnedTransfers',
    description: 'The cursor of a snapshot precedes the revision of a transaction that is in it',
    inject: (seams) => seams.replaceGetter(PinPoint, 'report', (_point, report) => ({ ...report, resolved: [] })),
  },
]

/** Injected bugs of mirrors. */
import { WatchPolls } from '../../../src/engine/machine/watch/watch-polls.js'
import { WatchStream } from '../../../src/shard/client/watch.js'
import { MirrorEntries } from '../../../src/view/mirror/entries.js'
import { Freshness } from '../../../src/view/mirror/freshness.js'
import type { NodeMutation } from './mutation.js'

export const mirrorMutations: readonly NodeMutation[] = [
  {
    name: 'sync-returns-at-once',
    violates: ['W6'],
    plan: 'mirrors',
    description: "A mirror's sync does not wait for a confirmation",
    inject: (seams) => seams.replace(Freshness, 'awaitRenewal', () => async () => {}),
  },
  {
    name: 'deposed-leader-confirms-mirror',
    violates: ['W6', 'W7'],
    plan: 'mirrors',
    description: 'A leader confirms a mirror without a majority',
    inject: (seams) =>
      seams.replace(WatchPolls, 'needsConfirmation', (needsConfirmation) => {
        return function (request) {
          return !request.isSync && needsConfirmation.call(this, request)
        }
      }),
  },
  {
    name: 'mirror-never-ages',
    violates: ['W7'],
    plan: 'mirrors',
    description: 'The background syncs of a mirror succeed without a response',
    inject: (seams) => {
      seams.replace(WatchStream, 'sync', () => async () => true)
      // Only the sync that opens the mirror returns, so that W6 does not fail first.
      const opened = new WeakSet<Freshness>()
      seams.replace(Freshness, 'awaitRenewal', () => {
        return async function (limit) {
          if (opened.has(this)) await limit(new Promise(() => {}))
          opened.add(this)
        }
      })
    },
  },
  {
    name: 'mirror-mixes-up-keys',
    violates: ['W8'],
    plan: 'mirrors',
    description: 'A mirror stores a new value under another key too',
    inject: (seams) =>
      seams.replace(MirrorEntries, 'set', (set) => {
        return function (name, entry) {
          const [first = name] = this.byName.keys()
          if (entry !== undefined) set.call(this, first, entry)
          return set.call(this, name, entry)
        }
      }),
  },
]

/**
 * Injected bugs inside the core, each of which replaces a piece of text in the compiled core (`patched-core.ts`), so
 * its `find` must follow any rename in src/raft.
 *
 * The codes in the descriptions refer to rows of docs/internals/hazards.md.
 */
import type { Consensus, RaftOptions } from '../../../src/raft/types.js'
import type { Invariant } from '../../violation.js'
import { generateFailovers, generateLateSnapshots } from '../plan.js'
import { defaultParts } from '../simulation.js'
import type { Mutation } from './mutation.js'
import { loadPatchedCore, type Patch } from './patched-core.js'

function patched(name: string, invariant: Invariant, description: string, ...patches: Patch[]): Mutation {
  let createCore: ((options: RaftOptions) => Consensus) | undefined
  return {
    name,
    violates: [invariant],
    description,
    parts: () => {
      createCore ??= loadPatchedCore(patches)
      return { ...defaultParts, createCore }
    },
  }
}

/** Returns a statement with which a follower acknowledges an index. Committing it too would fail an assertion. */
function acknowledge(index: string): string {
  return `this.#state.sendOnceDurable(this.#reply(message, { accepted: true, matchIndex: ${index}, conflictTerm: 0, conflictIndex: 0 }));`
}

export const coreMutations: readonly Mutation[] = [
  patched(
    'repeated-append-truncates',
    'R10',
    'A duplicate or late append truncates entries that do not conflict (D2.11)',
    {
      file: 'following',
      find: 'if (index > log.snapshotIndex && log.termAt(index) !== term) {',
      replace: 'if (index > commitIndex) {',
    },
  ),
  patched('commit-old-term-by-count', 'R9', 'Entries of older terms are committed by counting (D2.14)', {
    file: 'leader/commit',
    find: 'const before = state.commitIndex;',
    replace: 'const before = state.commitIndex; if (index < this.#firstOwnIndex) state.commitUpTo(index);',
  }),
  patched('quorum-off-by-one', 'R10', 'Half of an even number of voters counts as a majority for a commit (D2.15)', {
    file: 'leader/commit',
    find: 'quorumValue(state.configuration, matchIndexOf)',
    // An imaginary voter that holds every entry breaks a tie, and changes nothing for an odd number of voters.
    replace: `quorumValue({ ...state.configuration, voters: [...state.configuration.voters, ''] },
        (voter) => voter === '' ? state.log.lastIndex : matchIndexOf(voter))`,
  }),
  patched('learner-counted', 'R10', 'Learners count as voters (D4.35, D5.43)', {
    file: 'quorum',
    find: 'majorityValue(configuration.voters, numberOf)',
    replace: 'majorityValue([...configuration.voters, ...configuration.learners], numberOf)',
  }),
  patched(
    'outgoing-voters-ignored',
    'R10',
    'While a joint configuration is in force only the incoming majority counts (D2.15)',
    {
      file: 'quorum',
      find: 'if (configuration.votersOutgoing.length === 0)',
      replace: 'if (true)',
    },
  ),
  patched(
    'stale-joint-configuration',
    'R12',
    'A restart or snapshot ignores the configurations that follow the base configuration (D5.41)',
    {
      file: 'configurations',
      find: 'this.#records = records.map(',
      replace: 'this.#records = records.slice(0, 1).map(',
    },
  ),
  patched('configuration-at-commit', 'R12', 'A configuration is in force only when it is committed (D5.40)', {
    file: 'state',
    find: 'return this.configurations.current;',
    replace: 'return this.configurations.at(this.commitIndex);',
  }),
  patched(
    'configuration-not-rolled-back',
    'R12',
    'A configuration stays in force when its entry is truncated (D5.42)',
    {
      file: 'state',
      find: 'this.configurations.truncated(fromIndex);',
      replace: '',
    },
  ),
  patched(
    'configuration-survives-snapshot',
    'R12',
    'The old configuration stays in force when a snapshot replaces the log (D5.42)',
    {
      file: 'core',
      find: 'configurations.restored(index, configuration, isKept);',
      replace: '',
    },
  ),
  patched(
    'second-change-before-first',
    'R12',
    'A second change of members begins before the first is committed (D5.39)',
    {
      file: 'configuration-changes',
      find: 'configurations.currentIndex <= commitIndex && configurations.current.votersOutgoing.length === 0 && this.#leader.ownTermCommitted',
      replace: 'configurations.current.votersOutgoing.length === 0 && this.#leader.ownTermCommitted',
    },
  ),
  patched(
    'change-before-own-commit',
    'R12',
    'A change of members begins before the leader has committed in its term (D5.39)',
    {
      file: 'configuration-changes',
      find: 'configurations.current.votersOutgoing.length === 0 && this.#leader.ownTermCommitted',
      replace: 'configurations.current.votersOutgoing.length === 0',
    },
  ),
  patched('no-joint-configuration', 'R12', 'The voters are replaced in one step (D5.39)', {
    file: 'configuration-changes',
    find: 'isSameVoters ? target :',
    replace: 'true ? target :',
  }),
  patched('joint-left-by-nobody-else', 'R22', 'Only the leader that entered a joint configuration leaves it (D5.41)', {
    file: 'configuration-changes',
    find: 'if (current.votersOutgoing.length > 0) {',
    replace: 'if (current.votersOutgoing.length > 0) { if (this.#requestId === null) return;',
  }),
  patched('joint-left-before-commit', 'R12', 'The joint configuration is left before it is committed (D5.39)', {
    file: 'configuration-changes',
    find: 'if (configurations.currentIndex > commitIndex || !this.#leader.ownTermCommitted)',
    replace: 'if (!this.#leader.ownTermCommitted)',
  }),
  patched('removed-leader-counts-itself', 'R10', 'A leader that is not a voter counts itself (D5.44)', {
    file: 'leader/commit',
    find: 'quorumValue(state.configuration, matchIndexOf)',
    replace:
      'quorumValue({ ...state.configuration, voters: [...new Set([...state.configuration.voters, state.id])] }, matchIndexOf)',
  }),
  patched('non-voter-campaigns', 'R16', 'A replica that is not a voter campaigns (D3.26)', {
    file: 'election',
    find: 'if (!state.mayLead || state.isDiskStalled)',
    replace: 'if (state.isDiskStalled)',
  }),
  patched(
    'removed-by-own-entry-gives-up',
    'R18',
    'A leader whose removal is only in its own log never campaigns again (D5.40)',
    {
      file: 'election',
      find: 'if (!state.mayLead || state.isDiskStalled)',
      replace: 'if (!state.isVoter || state.isDiskStalled)',
    },
  ),
  patched('timeout-now-obeyed-by-removed', 'R16', 'A replica that was removed obeys a late timeout-now (D3.26)', {
    file: 'transfer',
    find: 'leader !== message.from || !isOwnVoter ||',
    replace: 'leader !== message.from ||',
  }),
  {
    ...patched(
      'campaigns-on-after-removal',
      'R16',
      'A campaign continues although a snapshot shows that the candidate was removed (D3.26)',
      {
        file: 'core',
        find: `role !== 'follower' && !mayLead`,
        replace: 'false',
      },
    ),
    plan: generateLateSnapshots,
  },
  patched(
    'snapshot-keeps-conflicting-log',
    'R13',
    'The entries after a snapshot are kept although the log conflicts with it (D6.47)',
    {
      file: 'log',
      find: 'if (this.termAt(index) === term) {',
      replace: 'if (this.termAt(index) !== undefined) {',
    },
  ),
  patched('snapshot-drops-log', 'R13', 'A snapshot drops the matching entries that follow it (D6.47)', {
    file: 'log',
    find: 'if (this.termAt(index) === term) {',
    replace: 'if (false) {',
  }),
  patched(
    'missing-term-matches',
    'R11',
    'An entry that the follower lacks matches any term, and is acknowledged (D2.18)',
    {
      file: 'following',
      find: 'const isShort = ownTerm === undefined;',
      replace: `const isShort = ownTerm === undefined; if (isShort) { ${acknowledge('previousIndex')} return true; }`,
    },
  ),
  patched('snapshot-acknowledged-at-once', 'R11', 'A follower acknowledges a snapshot when it is offered (D6.50)', {
    file: 'following',
    find: 'if (isHeld)',
    replace: `if (!isHeld) ${acknowledge('message.snapshotIndex')} if (isHeld)`,
  }),
  patched('snapshot-never-offered-again', 'R18', 'A follower that needs a snapshot is offered it once (D6.49)', {
    file: 'leader/replication',
    find: `case 'snapshot':
                return !progress.probeSent;`,
    replace: `case 'snapshot':
                return false;`,
  }),
  patched('lease-from-acknowledgement', 'R15', 'The lease is measured from the reply to a round (D4.36)', {
    file: 'leader/replication',
    find: 'return this.#lease.holds(this.#roundOf);',
    replace: `const { configuration, id, nowMs, options } = this.#state;
        return hasQuorum(configuration, (voter) => voter === id || nowMs - (this.#peers.get(voter)?.lastHeardMs ?? -Infinity) < 0.75 * options.electionTimeoutMs);`,
  }),
  patched('lease-too-long', 'R15', 'The lease lasts longer than followers promise (D4.36)', {
    file: 'leader/lease',
    find: 'const leaseFraction = 0.75;',
    replace: 'const leaseFraction = 2;',
  }),
  ...[
    patched('lease-from-waived-round', 'R15', 'A round that waived the promise counts towards the lease', {
      file: 'leader/lease',
      find: 'this.#isWaived ? Number.NEGATIVE_INFINITY : nowMs',
      replace: 'nowMs',
    }),
    patched('promise-waived-under-lease', 'R15', 'Heartbeats waive the promise although the lease counts them', {
      file: 'leader/replication',
      find: 'if (this.#lease.isWaived)',
      replace: 'if (true)',
    }),
    patched(
      'promise-broken-for-dead-leader',
      'R15',
      'A report that the leader is down ends a promise that was not waived',
      {
        file: 'following',
        find: 'if (!message.isWaived)',
        replace: 'if (false)',
      },
    ),
  ].map((mutation) => ({ ...mutation, plan: generateFailovers })),
  patched('lease-kept-in-transfer', 'R15', 'The lease stays valid after timeout-now was sent (D4.36)', {
    file: 'core',
    find: '!this.#transfer.isLeaseInvalid &&',
    replace: '',
  }),
  patched(
    'lease-before-own-commit',
    'R15',
    'The lease answers reads before an entry of the term is committed (D4.33)',
    {
      file: 'core',
      find: `role === 'leader' && this.#commit.ownTermCommitted &&`,
      replace: `role === 'leader' &&`,
    },
  ),
  patched('assent-of-any-term', 'R15', 'The assent of a read counts regardless of its term (D4.34)', {
    file: 'leader/reads',
    find: 'term !== this.#state.term || ',
    replace: '',
  }),
  patched(
    'assent-before-own-commit',
    'R15',
    'With an assent a new leader answers reads before it has committed in its term (D4.33)',
    {
      file: 'leader/reads',
      find: ' || !this.#commit.ownTermCommitted)',
      replace: ')',
    },
  ),
  patched('assent-is-enough', 'R15', 'The assent of a read counts as a majority in a group of any size (D4.35)', {
    file: 'leader/reads',
    find: 'hasQuorum(configuration, (voter) => voter === id || voter === from)',
    replace: 'true',
  }),
  patched(
    'vote-right-after-restart',
    'R15',
    'A restart forgets the promise to a leader whose lease is still valid (D4.36)',
    {
      file: 'election',
      find: 'state.term > 0 && !state.isAlone ? state.nowMs : Number.NEGATIVE_INFINITY',
      replace: 'Number.NEGATIVE_INFINITY',
    },
  ),
  patched('transfer-never-answered', 'R21', 'A failed transfer is abandoned without a response to its caller (D7.56)', {
    file: 'transfer',
    find: `this.#end('timeout');`,
    replace: 'this.#handover = null;',
  }),
]

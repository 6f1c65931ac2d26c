/**
 * The deliberate exceptions to the promise that released programs keep working. docs/internals/compatibility.md
 * explains when to add one. Invariant: the tests fail for an entry that is not needed.
 */
import type { Release } from '../support/released-build.js'
import type { ExampleException } from './support/released-manual.js'

export interface TypeException {
  /** The last release that is affected. The comparison with later releases stays strict. */
  readonly until: Release
  /** The beginnings of the lines that the comparison reports. */
  readonly breaks: readonly string[]
  readonly reason: string
}

/** Interfaces that only quorate implements. Programs pass these objects back to it, so they may gain members. */
export const handles = ['Store', 'Snapshot', 'Transaction']

const newCase = 'A later release added a case to a union. Only a program that must handle every case notices.'

export const typeExceptions: readonly TypeException[] = [
  {
    until: '0.1.0-preview',
    breaks: ['PeerState: may now be', 'Refusal.kind: may now be', 'TcpRefusal: may now be'],
    reason: newCase,
  },
  {
    until: '0.1.0',
    breaks: ['FolderFormat', 'FolderOutput.format', 'JobDefinition.input', 'JoinKey', 'ReadyJobName'].map(
      (name) => `${name}: may now be`,
    ),
    reason: newCase,
  },
  {
    until: '0.2.0',
    breaks: [
      'Channel: may now be',
      'JobInput: may now be',
      'JobOutput: may now be',
      'JobResult.output: may now be',
      'ResultOf:',
    ],
    reason: newCase,
  },
  { until: '0.3.0', breaks: ['NoticeCode: may now be', 'NoticeFields.code: may now be'], reason: newCase },
  {
    until: '0.3.0',
    breaks: ['RunScope.token: is new and required'],
    reason: 'No call takes a `NamedLock`: a status source supplies only `Locks.list`. `LockScope` is unchanged.',
  },
  {
    until: '0.1.0-preview',
    breaks: ['MessengerFace.onPeerState: requires more arguments'],
    reason: 'The listeners of later releases rely on a node id, which a messenger of the preview does not pass.',
  },
  {
    until: '0.1.0',
    breaks: ['CoordinatorTiming.backupAfterMs: is now optional', 'JobTiming.record: is now optional'],
    reason: 'Programs of the preview construct these types without the members. `defaultJobTiming` still has both.',
  },
  {
    until: '0.1.0',
    breaks: ['ParamsOf: has other branches'],
    reason: 'A job named `aggregate` has the parameters of the built-in job, unless `RegisteredJobs` lists it.',
  },
  {
    until: '0.1.0',
    breaks: ['JobEvents.after: was removed'],
    reason: 'No program can have an instance: the class is exported only as a type, and no call returns one.',
  },
]

export const exampleExceptions: readonly ExampleException[] = [
  { file: 'docs/custom-transports.md', replace: 'pass 18', with: 'pass 19', reason: 'The suite has another test.' },
  ...['docs/deployment.md', 'examples/shop/README.md'].flatMap((file) =>
    Object.entries({ 'NODES=': 'QUORATE_BOOTSTRAP=', 'NODE_ID=': 'QUORATE_ID=' }).map(([replace, renamed]) => ({
      file,
      replace,
      with: renamed,
      reason: 'The example programs read the variables of `open`. A copy of an earlier one is not affected.',
      hangsWithout: true,
    })),
  ),
]

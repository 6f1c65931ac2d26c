/**
 * The request methods for fetching a group snapshot from the node that holds it. The protocol is the same as for Raft
 * snapshots (docs/internals/wire-format.md).
 */
export const BackupMethod = { open: 'backup-open', chunk: 'backup-chunk', close: 'backup-close' } as const

/**
 * The table of the commands of `npx quorate`, in the order in which the help lists them. It has only what that
 * list shows, so a process loads no command but the one that it runs.
 */

import type { Commands } from './command.js'

export const commands: Commands = {
  Keys: {
    get: {
      summary: 'Prints the value of a key. Exits with 1 if the key does not exist.',
      load: async () => (await import('./data.js')).get,
    },
    put: {
      summary: 'Writes a key and prints its new version. The value - stands for the bytes of standard input.',
      load: async () => (await import('./data.js')).put,
    },
    delete: {
      summary: 'Deletes a key. Exits with 1 if the key did not exist.',
      load: async () => (await import('./data.js')).remove,
    },
    scan: {
      summary: 'Prints the keys with a prefix and their values, separated by a tab, in key order.',
      load: async () => (await import('./data.js')).scan,
    },
    watch: {
      summary: 'Prints each change to the keys with a prefix as it happens, until interrupted.',
      load: async () => (await import('./data.js')).watch,
    },
    export: {
      summary: 'Exports keys and values as JSON Lines, to a file or s3://, all from one point in time.',
      load: async () => (await import('./transfer/export.js')).exportKeys,
    },
    import: {
      summary: 'Imports the keys of an export, or the rows of a CSV file. Existing keys are overwritten.',
      load: async () => (await import('./transfer/import.js')).importKeys,
    },
    indexes: {
      summary: 'Lists the indexes of views with their state, or drops one.',
      load: async () => (await import('./indexes.js')).indexes,
    },
    totals: {
      summary: 'Lists the totals of views with their state and lag, or drops them.',
      load: async () => (await import('./totals.js')).totals,
    },
  },
  'Locks and queues': {
    lock: {
      summary: 'Runs a program under a lock and exits with its exit code. QUORATE_LOCK_TOKEN holds the fencing token.',
      load: async () => (await import('./lock.js')).lock,
    },
    locks: {
      summary: 'Lists the locks that are held, with their holders and waiters.',
      load: async () => (await import('./locks.js')).locks,
    },
    queues: {
      summary: 'Lists the queues with their numbers of jobs, or shows one queue with its settings and schedules.',
      load: async () => (await import('./queues.js')).queues,
    },
    queue: {
      summary: 'Shows one job, or lists a page of jobs: id, state, time, attempts, and worker or error.',
      load: async () => (await import('./queue-jobs.js')).queue,
    },
    failed: {
      summary: 'Lists the dead-lettered jobs of a queue: id, time, attempts and error, separated by tabs.',
      load: async () => (await import('./queue-jobs.js')).failed,
    },
    retry: {
      summary: 'Moves dead-lettered jobs back into their queue, and resets their attempts.',
      load: async () => (await import('./queue-jobs.js')).retry,
    },
    pause: {
      summary: 'Stops workers from starting the jobs of a queue. Running jobs go on.',
      load: async () => (await import('./queues.js')).pause,
    },
    resume: {
      summary: 'Lets workers start the jobs of a paused queue again.',
      load: async () => (await import('./queues.js')).resume,
    },
  },
  MapReduce: {
    run: {
      summary: 'Runs a job: a module, or aggregate, count-by <column>, grep <pattern>, index, sort, word-count.',
      load: async () => (await import('./jobs/run.js')).run,
    },
    jobs: {
      summary: 'Lists the MapReduce jobs that are running or have just ended, or follows or cancels one.',
      load: async () => (await import('./jobs/jobs.js')).jobs,
    },
    map: {
      summary: 'Maps files or standard input, and prints one line for each pair. <job> is the same as in quorate run.',
      load: async () => (await import('./jobs/map-filter.js')).map,
    },
    reduce: {
      summary: 'Reduces the sorted output of quorate map, from standard input.',
      load: async () => (await import('./jobs/reduce-filter.js')).reduce,
    },
  },
  Cluster: {
    serve: {
      summary: 'Runs a node until SIGTERM or Ctrl-C. Each flag has an environment variable, such as QUORATE_DATA.',
      load: async () => (await import('./serve.js')).serve,
    },
    init: {
      summary:
        'Confirms, once, that an empty data directory is meant to start a new cluster or store. It deletes nothing.',
      load: async () => (await import('./serve.js')).init,
    },
    status: {
      summary:
        'Prints the nodes, groups, releases, warnings and problems of a cluster. Exits with 1 if there are problems.',
      load: async () => (await import('./status.js')).status,
    },
    'safe-to-stop': {
      summary: 'Checks that every group keeps a working majority if a node stops now. Exits with 1 if not.',
      load: async () => (await import('./operator.js')).safeToStop,
    },
    drain: {
      summary:
        "Starts to move a node's replicas to other nodes. The node stays in the cluster, and serves as a client.",
      load: async () => (await import('./operator.js')).drain,
    },
    undrain: {
      summary: 'Lets a drained node hold replicas again.',
      load: async () => (await import('./operator.js')).undrain,
    },
    'remove-node': {
      summary: 'Removes a node permanently and moves its replicas to other nodes. Close it once it is safe to stop.',
      load: async () => (await import('./operator.js')).removeNode,
    },
  },
  'Backup and repair': {
    backup: {
      summary: 'Writes a point-in-time backup of all keys of a running cluster to a file or to s3://BUCKET/NAME.',
      load: async () => (await import('./backup.js')).backup,
    },
    restore: {
      summary:
        'Restores a backup or an archive, from a path or s3://, into a new cluster, or some of its keys into a running one.',
      load: async () => (await import('./restore.js')).restore,
    },
    verify: {
      summary: 'Checks that a backup or an archive is complete and not corrupt, and lists the restorable times.',
      load: async () => (await import('./restore.js')).verify,
    },
    'key-id': {
      summary:
        'Prints the id of each encryption key in QUORATE_ARCHIVE_KEY or QUORATE_ARCHIVE_KEY_FILE, in their order.',
      load: async () => (await import('./restore.js')).keyId,
    },
    check: {
      summary:
        'Compares all replicas and rebuilds corrupt ones. Exits with 1 if incomplete, and 3 if corruption remains.',
      load: async () => (await import('./check.js')).check,
    },
    salvage: {
      summary:
        'Saves the readable keys of a corrupt local store as a backup. Exits with 3 if keys are lost or doubtful.',
      load: async () => (await import('./salvage.js')).salvage,
    },
    inspect: {
      summary:
        "Describes a stopped node's data directory. Of two directories, the one with the higher last term is newer.",
      load: async () => (await import('./operator.js')).inspect,
    },
    recover: {
      summary: 'Merges the survivors of a lost quorum into a backup, or turns one survivor into a new cluster.',
      load: async () => (await import('./operator.js')).recover,
    },
  },
  Installation: {
    compile: {
      summary: "Compiles quorate's build of LevelDB for this machine, with the C++ compiler in CXX or with c++.",
      load: async () => (await import('./compile.js')).compile,
    },
  },
}

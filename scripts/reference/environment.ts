/** Describes the environment variables of the commands, except those that stand for a flag of `quorate serve`. */

export const environmentVariables = {
  QUORATE_SEEDS: 'The default of `--seeds`.',
  QUORATE_SECRET:
    "The cluster's shared [secret](../operations/security.md), or a client's secret. It has no flag, because other users of the " +
    'machine can see command lines.',
  QUORATE_SECRET_FILE:
    'Instead of `QUORATE_SECRET`: the path of a file with one secret on each line. Like the files below, it is ' +
    '[reloaded when it changes](../operations/credential-files.md).',
  QUORATE_CLIENTS_FILE: 'For a member: the path of a JSON file that lists the restricted clients.',
  QUORATE_ARCHIVE_KEY:
    'The [encryption key](../operations/encryption.md) of archives and backups, or several separated by commas.',
  QUORATE_ARCHIVE_KEY_FILE:
    'Instead of `QUORATE_ARCHIVE_KEY`: the path of a file with one key on each line. It is read once.',
  QUORATE_TLS_KEY: 'The path of the private key, in PEM format. TLS needs all three of its variables.',
  QUORATE_TLS_CERT: 'The path of the certificate, in PEM format.',
  QUORATE_TLS_CA: 'The path of the certificates of the trusted authorities, in PEM format.',
  QUORATE_LOCK_NAME: '`quorate lock` sets it for its program: the name of the lock.',
  QUORATE_LOCK_TOKEN: '`quorate lock` sets it for its program: the [fencing token](../coordination/locks.md).',
  SPARK_HOME:
    'The installation of [Spark](../jobs/spark.md) for `--engine spark`. Default: `spark-submit` on the `PATH`.',
  mapreduce_map_input_file: 'The default of `--file-name` of `quorate map`. Hadoop Streaming sets it.',
  mapreduce_map_input_start: 'The default of `--file-offset` of `quorate map`. Hadoop Streaming sets it.',
  mapreduce_task_id: "The task's id in `quorate map` and `quorate reduce`. Hadoop Streaming sets it.",
  mapreduce_task_attempt_id:
    "The source of the task's attempt number in `quorate map` and `quorate reduce`. Hadoop Streaming sets it.",
}

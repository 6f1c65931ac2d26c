/**
 * The options of `quorate run --engine spark`.
 *
 * Invariant: an option that has no meaning on the chosen engine is refused.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { type CliOptions, listOption } from '../options.js'

export const sparkOptions = {
  engine: 'spark runs the job on Apache Spark; further options for spark-submit follow --',
  master: "with --engine spark: the URL of Spark's master (default: as Spark is configured)",
  conf: 'with --engine spark: a Spark property as name=value; may be repeated',
  'spark-log': "with --engine spark: a file for Spark's log (default: a temporary file that is kept after a failure)",
}

const unsupported: Readonly<Record<string, string>> = {
  workers: 'Spark runs one task on each core of its executors',
  resume: 'Spark cannot continue a job after its driver has ended',
  transport: 'the job runs on the executors of Spark',
  seeds: 'the job runs on the executors of Spark',
  prefix: 'Spark reads only files, so export the keys first',
  local: 'Spark reads only files, so export the keys first',
}

/**
 * Separates the options for `spark-submit` from the arguments of the job. They begin at the first argument that starts
 * with two dashes. `submitOptions` is undefined if the job does not run on Spark.
 */
export function takeSubmitOptions(
  args: readonly string[],
  cliOptions: CliOptions,
): { readonly jobArguments: readonly string[]; readonly submitOptions?: readonly string[] } {
  const { engine, master } = cliOptions
  if (engine === undefined) {
    const misplaced = Object.keys(sparkOptions).find((name) => cliOptions[name] !== undefined)
    if (misplaced !== undefined) throw new InvalidArgumentError(`--${misplaced} needs --engine spark`)
    return { jobArguments: args }
  }
  if (engine !== 'spark') throw new InvalidArgumentError(`Expected --engine to be spark, got "${engine}"`)
  for (const [name, reason] of Object.entries(unsupported))
    if (cliOptions[name] !== undefined)
      throw new InvalidArgumentError(`--${name} cannot be combined with --engine spark: ${reason}`)
  const first = args.findIndex((argument) => argument.startsWith('--'))
  const submitOptions = [
    ...(master === undefined ? [] : ['--master', master]),
    ...listOption(cliOptions, 'conf').flatMap((property) => ['--conf', property]),
    ...(first < 0 ? [] : args.slice(first)),
  ]
  const line = ` ${submitOptions.join(' ')} `
  if (/(?: --deploy-mode|spark\.submit\.deployMode)[ =]cluster /.test(line))
    throw new InvalidArgumentError("The deploy mode must be client, because this command directs Spark's driver")
  if (submitOptions.some((option) => /^--class(?:=|$)/.test(option)))
    throw new InvalidArgumentError('--class cannot be passed to Spark, because this command supplies the application')
  return { jobArguments: first < 0 ? args : args.slice(0, first), submitOptions }
}

export function checkPaths(inputs: readonly string[], { engine }: CliOptions): void {
  if (engine !== undefined && inputs.includes('-'))
    throw new InvalidArgumentError("Spark's executors cannot read standard input: save it to a file")
}

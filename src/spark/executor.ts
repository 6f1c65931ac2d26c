/**
 * The entry point of the bundle on an executor. java/NodeTask.java starts it for each Spark task. It then starts the
 * bundle once more as its task process, so that a job that crashes is explained as it is on a node.
 *
 * Invariant: when standard input ends, because the Spark task has ended or the executor has died, the task process is
 * killed and the temporary files are removed.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { Socket } from 'node:net'
import { join } from 'node:path'
import { bytesToValue } from '../base/values/value-codec.js'
import { provideModule } from '../mapreduce/task/load-module.js'
import { Channel } from './channel.js'
import { encodeFailure, type StageSettings } from './messages.js'

/** `loadJob` imports the bundled module of the job, whose source file is at `url`. */
export async function main(url: string, loadJob: () => Promise<unknown>): Promise<void> {
  const isTaskProcess = process.argv.length > 2
  if (!isTaskProcess) return runAttempt()
  provideModule(url, loadJob)
  await import('../mapreduce/task/process-main.js')
}

async function runAttempt(): Promise<void> {
  const { SparkAttempt } = await import('./attempt.js')
  const channel = new Channel(process.stdin, new Socket({ fd: 3, readable: false }))
  let cleanUp = async (): Promise<void> => {}
  process.stdin.on('close', () => void cleanUp().finally(() => process.exit()))
  const [settings, parent, host, partition, number] = await channel.request('start')
  try {
    const directory = mkdtempSync(join(`${parent}`, 'quorate-task-'))
    const attempt = new SparkAttempt({
      channel,
      directory,
      settings: bytesToValue(settings!) as StageSettings,
      host: `${host}`,
      partition: Number(`${partition}`),
      attempt: Number(`${number}`),
    })
    cleanUp = async () => {
      await attempt.close()
      rmSync(directory, { recursive: true, force: true, maxRetries: 5 })
    }
    await attempt.run().finally(cleanUp)
    await channel.request('finish')
  } catch (error) {
    await channel.request('fail', [encodeFailure(error)])
  }
}

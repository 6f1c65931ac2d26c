/**
 * HadoopSink writes the output of a job to a directory in one of Hadoop's file systems. Like DirectorySink, it collects
 * the parts in a temporary sibling, which is then renamed.
 *
 * Invariants:
 * 1. `_SUCCESS` is written last, because an object store renames a directory one file at a time.
 * 2. Only an empty directory is replaced.
 * 3. The driver creates the temporary directory, and removes it when it stops.
 */

import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { InvalidArgumentError, QuorateError } from '../base/errors.js'
import { realPathOf } from '../base/owned-paths.js'
import { originOf } from '../base/urls.js'
import type { OutputFormat } from '../mapreduce/api/data-formats.js'
import { OutputExistsError } from '../mapreduce/api/errors.js'
import type { FolderOutput, FolderResult, OutputFile, PartInfo } from '../mapreduce/api/output.js'
import { checkReplaceable, partName, successName, successText } from '../mapreduce/output/output-directory.js'
import type { Sink } from '../mapreduce/output/sink.js'
import { isMissing } from '../mapreduce/plan/file-access.js'
import type { Channel } from './channel.js'
import { HadoopFiles } from './hadoop-files.js'

export class HadoopSink implements Sink {
  readonly format: OutputFormat
  readonly #channel: Channel
  readonly #url: string
  readonly #temporary: string
  readonly #job: { name: string; id: string; directory: string }
  readonly #files: OutputFile[] = []

  constructor(
    channel: Channel,
    { path: url, format = 'text' }: FolderOutput,
    job: { name: string; id: string; directory: string },
  ) {
    this.format = format === 'text' ? 'lines' : format
    this.#channel = channel
    this.#job = job
    this.#url = url.replace(/\/+$/, '')
    if (this.#url.length <= originOf(url)!.length)
      throw new InvalidArgumentError(`The output ${url} is the root of a file system: name a directory in it`)
    this.#temporary = this.#url.replace(/[^/]+$/, (name) => `.${name}.${job.id}.tmp`)
  }

  async prepare(): Promise<string> {
    if (/^file:\/\/\//i.test(this.#url)) await checkReplaceable(realPathOf(this.#url.slice('file://'.length)), false)
    await this.#isEmptyDirectory()
    return this.#temporary
  }

  /** Returns false if the output does not exist. Throws OutputExistsError if it has any content. */
  async #isEmptyDirectory(): Promise<boolean> {
    const files = new HadoopFiles(this.#channel)
    const stats = await files
      .stat(this.#url)
      .catch((error) => (isMissing(this.#url, error) ? undefined : Promise.reject(error)))
    if (stats === undefined) return false
    if (stats.isDirectory() && (await files.opendir(this.#url)).length === 0) return true
    throw new OutputExistsError(`The output ${this.#url} exists and is not an empty directory: choose another path`)
  }

  async accept(part: number, url: string, info: PartInfo): Promise<void> {
    const name = partName(part)
    await this.#channel.request('rename', [url, `${this.#temporary}/${name}`])
    this.#files[part] = { name, ...info }
  }

  async commit(): Promise<FolderResult> {
    // Hadoop moves a directory into a target that exists.
    if (await this.#isEmptyDirectory()) await this.#channel.request('remove-empty', [this.#url])
    await this.#channel.request('rename', [this.#temporary, this.#url])
    // A driver that is being stopped may have removed some of the parts.
    const renamed = await new HadoopFiles(this.#channel).opendir(this.#url)
    if (renamed.length !== this.#files.length)
      throw new QuorateError(
        'OUTPUT_FAILED',
        `${this.#url} has ${renamed.length} of ${this.#files.length} parts`,
        false,
      )
    const success = join(this.#job.directory, successName)
    await writeFile(success, successText(this.#job.name, this.#job.id, this.#files))
    await this.#channel.request('upload', [`${this.#url}/${successName}`, success])
    return { kind: 'folder', path: this.#url, files: this.#files }
  }

  async abort(): Promise<string[]> {
    return []
  }
}

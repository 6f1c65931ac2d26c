/**
 * ObjectSink writes the output to a directory on S3. Nothing can be renamed there, so each writer gives its parts names
 * of their own (output-names.ts), and one conditional write of `_SUCCESS` says which parts count.
 *
 * Invariants:
 * 1. A writer reads `_SUCCESS`, then finds its own marker and parts, and then replaces the version that it has read.
 *    Deleting its marker and then changing `_SUCCESS` therefore fences it off.
 * 2. A part is deleted only if its writer has no marker, and a later read of `_SUCCESS` does not list it.
 * 3. Objects that no job wrote are never changed.
 */
import { createReadStream } from 'node:fs'
import { mkdir, rm } from 'node:fs/promises'
import { pipeline } from 'node:stream/promises'
import PQueue from 'p-queue'
import { messageOf, OutcomeUnknownError, UnavailableError } from '../../base/errors.js'
import { sharedController } from '../../base/signals.js'
import { loadS3 } from '../../objects/open.js'
import type { S3Bucket } from '../../objects/s3-bucket.js'
import type { OutputFormat } from '../api/data-formats.js'
import { JobFailedError, OutputExistsError } from '../api/errors.js'
import type { FolderOutput, FolderResult, OutputFile, PartInfo } from '../api/output.js'
import { parseSuccess, successName, successText } from '../output/output-directory.js'
import type { Sink } from '../output/sink.js'
import type { ObjectAccess } from './object-access.js'
import { markerObject, parseObjectName, partObject, type WrittenObject } from './output-names.js'

interface WritingJob {
  readonly name: string
  readonly id: string
  readonly epoch: number
  /** The local directory for the parts before their upload. */
  readonly directory: string
}

const maxCommitTries = 5
const maxConcurrentDeletes = 16

export class ObjectSink implements Sink {
  readonly format: OutputFormat
  readonly warnings: string[] = []
  committed: FolderResult | undefined
  readonly #url: string
  readonly #overwrite: boolean
  readonly #access: ObjectAccess
  readonly #job: WritingJob
  readonly #writer: string
  readonly #files: OutputFile[] = []
  /** For the requests that must outlast a cancellation. The client limits their time. */
  readonly #uncancelled = sharedController().signal
  #bucket!: S3Bucket
  #prefix = ''
  /** False before the first write, and while a write of `_SUCCESS` may still arrive. */
  #mayRollBack = false

  constructor({ path, overwrite, format = 'text' }: FolderOutput, access: ObjectAccess, job: WritingJob) {
    this.format = format === 'text' ? 'lines' : format
    this.#url = path.replace(/\/$/, '')
    this.#overwrite = overwrite
    this.#access = access
    this.#job = job
    this.#writer = `${job.id}-${job.epoch}`
  }

  async prepare(signal: AbortSignal): Promise<string> {
    const { bucket, key } = await this.#access.locate(`${this.#url}/`)
    this.#bucket = bucket
    this.#prefix = key
    if (this.#job.epoch > 1) await this.#fenceOffPredecessors(signal)
    else await this.#refuseObjectAsDirectory(signal)
    const { success } = await this.#examine(signal)
    if (success?.jobId === this.#job.id) {
      this.committed = await this.#finish(success.files)
      return ''
    }
    this.#mayRollBack = true
    await this.#placeMarker(success !== undefined)
    await mkdir(this.#job.directory, { recursive: true })
    return this.#job.directory
  }

  /** Also tries the conditions that the commit needs, so that a service without them shows before any work. */
  async #placeMarker(replacesOutput: boolean): Promise<void> {
    const [bucket, key, signal] = [this.#bucket, this.#prefix + markerObject(this.#writer), this.#uncancelled]
    const mark = (etag?: string) => bucket.putIf(key, etag, Buffer.from('\n'), signal)
    const isIgnored = (await mark()) && (await mark())
    const marker = replacesOutput && !isIgnored ? await bucket.get(key, signal) : undefined
    if (marker !== undefined) await mark(marker.etag)
    if (isIgnored || bucket.lacksConditions)
      this.warnings.push('This S3 service has no conditional writes: never let two jobs write one output at once')
  }

  /** S3 allows objects below the name of another, but some services then no longer list that one. */
  async #refuseObjectAsDirectory(signal: AbortSignal): Promise<void> {
    for (let url = this.#url; url.split('/').length > 3; url = url.slice(0, url.lastIndexOf('/'))) {
      // The node or its credentials may be limited to what lies below.
      const found = await this.#access
        .locate(url)
        .then(({ bucket, key }) => bucket.stat(key, signal))
        .catch(() => undefined)
      if (found !== undefined && found.size > 0)
        throw new OutputExistsError(`${url} is an object, and not a directory: choose another path for the output`)
    }
  }

  async #fenceOffPredecessors(signal: AbortSignal): Promise<void> {
    const { written } = await this.#list(signal)
    await this.#delete(written.filter((each) => !each.isPart && this.#isOwnOrEarlier(each)))
    const found = await this.#bucket.get(this.#prefix + successName, signal)
    // A further line break changes the ETag. If the write fails, another writer has changed it.
    if (found !== undefined && this.#overwrite && parseSuccess(`${found.body}`) !== undefined)
      await this.#bucket.putIf(this.#prefix + successName, found.etag, Buffer.from(`${found.body}\n`), signal)
    this.#mayRollBack = true
  }

  #isOwnOrEarlier({ jobId, epoch }: WrittenObject): boolean {
    return jobId === this.#job.id && epoch <= this.#job.epoch
  }

  async #list(signal: AbortSignal) {
    const written: WrittenObject[] = []
    let foreign: string | undefined
    for await (const { name } of this.#bucket.list(this.#prefix, signal)) {
      const parsed = parseObjectName(name)
      if (parsed !== undefined) written.push(parsed)
      else if (name !== '' && name !== successName && !name.startsWith('.')) foreign ??= name
    }
    return { written, foreign }
  }

  /** Throws OutputExistsError unless this job has written the output, or may do so. */
  async #examine(signal: AbortSignal) {
    const found = await this.#bucket.get(this.#prefix + successName, signal)
    const success = found && parseSuccess(`${found.body}`)
    const { written, foreign = found && !success ? successName : undefined } = await this.#list(signal)
    const state = { success, etag: found?.etag, written }
    if (success?.jobId === this.#job.id) return state
    if (foreign !== undefined)
      throw new OutputExistsError(
        `The output ${this.#url} is not empty, and ${JSON.stringify(foreign)} in it is not part of a job's output: choose another path`,
      )
    if (success !== undefined && !this.#overwrite)
      throw new OutputExistsError(
        `The output ${this.#url} exists: choose another path, delete its objects, or set \`overwrite\``,
      )
    return state
  }

  async accept(part: number, path: string, info: PartInfo, signal: AbortSignal): Promise<void> {
    const name = partObject(part, this.#writer)
    const { S3File } = await loadS3()
    const upload = new S3File(`${this.#url}/${name}`, this.#access.options, this.#bucket).createWriteStream()
    await pipeline(createReadStream(path), upload, { signal })
    this.#files[part] = { name, ...info }
    await rm(path)
  }

  async commit(signal: AbortSignal): Promise<FolderResult> {
    const { name: job, id } = this.#job
    const needed = [markerObject(this.#writer), ...this.#files.map(({ name }) => name)]
    for (let tries = 0; tries < maxCommitTries; tries++) {
      const { success, etag, written } = await this.#examine(tries === 0 ? signal : this.#uncancelled)
      // A predecessor was faster, or the response to the last try was lost.
      if (success?.jobId === id) return this.#finish(success.files)
      const names = new Set(written.map(({ name }) => name))
      if (!needed.every((name) => names.has(name)))
        throw new OutputExistsError(`Another job or program has changed ${this.#url} while this job was writing it`)
      // Jobs that were killed leave parts, which a reader who ignores `_SUCCESS` would count.
      await this.#delete(written.filter(({ isPart, writer }) => !isPart && writer !== this.#writer))
      if (await this.#publish(etag, successText(job, id, this.#files))) return this.#finish(this.#files)
    }
    throw new JobFailedError('OUTPUT_FAILED', `S3 keeps refusing the conditional write of ${this.#url}/_SUCCESS`, id)
  }

  #publish(etag: string | undefined, text: string): Promise<boolean> {
    return this.#bucket.putIf(this.#prefix + successName, etag, Buffer.from(text), this.#uncancelled).catch((cause) => {
      if (!(cause instanceof UnavailableError)) throw cause
      this.#mayRollBack = false
      const message = `${messageOf(cause)}. The output is complete if ${this.#url}/_SUCCESS names the job ${this.#job.id}`
      throw new OutcomeUnknownError(message, { cause })
    })
  }

  async #finish(files: readonly OutputFile[]): Promise<FolderResult> {
    this.warnings.push(...(await this.#sweep(() => true)))
    return { kind: 'folder', path: this.#url, files }
  }

  /** Deletes this writer's marker, and the selected parts that will never count. Resolves to a warning if it cannot. */
  async #sweep(isSelected: (part: WrittenObject) => boolean): Promise<string[]> {
    const signal = this.#uncancelled
    try {
      await this.#delete([{ name: markerObject(this.#writer) }])
      const { written } = await this.#list(signal)
      const running = new Set(written.filter(({ isPart }) => !isPart).map(({ writer }) => writer))
      const found = await this.#bucket.get(this.#prefix + successName, signal)
      const listed = new Set(found && parseSuccess(`${found.body}`)?.files.map(({ name }) => name))
      await this.#delete(
        written.filter((each) => isSelected(each) && !running.has(each.writer) && !listed.has(each.name)),
      )
      return []
    } catch (error) {
      return [`${this.#url} may keep parts that _SUCCESS does not list, and that do not count: ${messageOf(error)}`]
    }
  }

  async #delete(objects: readonly { readonly name: string }[]): Promise<void> {
    const queue = new PQueue({ concurrency: maxConcurrentDeletes })
    const deletes = objects.map(({ name }) =>
      queue.add(() => this.#bucket.delete(this.#prefix + name, this.#uncancelled)),
    )
    await Promise.all(deletes).finally(() => queue.clear())
  }

  /** The next coordinator uploads the parts again, under its own names. */
  async leave(): Promise<void> {
    if (this.#mayRollBack) await this.#sweep(({ writer }) => writer === this.#writer)
  }

  async abort(): Promise<string[]> {
    return this.#mayRollBack ? this.#sweep((part) => this.#isOwnOrEarlier(part)) : []
  }
}

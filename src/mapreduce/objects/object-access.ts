/**
 * ObjectAccess is the only way from a job to S3, with the credentials of this process.
 *
 * Invariants:
 * 1. No request is sent for a URL outside the allowed places, whichever node has named it.
 * 2. A URL that is not one of S3 is refused, and is never taken for a path.
 */
import { InvalidArgumentError, RefusedError } from '../../base/errors.js'
import type { JobStorageOptions } from '../../base/urls.js'
import { isUrl } from '../../base/urls.js'
import { loadS3 } from '../../objects/open.js'
import type { S3Bucket } from '../../objects/s3-bucket.js'
import { s3SettingsOf } from '../../objects/s3-settings.js'

/** Whether a URL is a directory's own, or lies below it. */
export function isBelow(directory: string, url: string): boolean {
  return `${url}/`.startsWith(directory.replace(/\/?$/, '/'))
}

/** Throws if a location is a URL that only Spark, or nothing, can read or write. */
export function checkScheme(location: string, role: 'input' | 'output'): void {
  if (!isUrl(location) || location.startsWith('s3://')) return
  // The rest of a URL may hold a secret.
  const scheme = /^.*?:\/+/s.exec(location)![0]
  const remedy = role === 'input' ? 'pipe the data in' : 'name a local directory'
  throw new InvalidArgumentError(
    `The ${role} is a URL that starts with ${scheme}, but jobs take only paths and s3://BUCKET/NAME: ${remedy}, or use quorate run with --engine spark`,
    role === 'input' ? 'INPUT_UNREADABLE' : 'INVALID_ARGUMENT',
  )
}

export class ObjectAccess {
  readonly options: JobStorageOptions
  readonly #buckets = new Map<string, S3Bucket>()

  constructor(options: JobStorageOptions = {}) {
    this.options = options
  }

  /** It does not contact S3. Throws `NOT_ALLOWED`, `NOT_INSTALLED`, or InvalidArgumentError for a URL or a setting. */
  async locate(url: string): Promise<{ readonly bucket: S3Bucket; readonly key: string }> {
    if (!this.options.allow?.some((place) => isBelow(place, url)))
      throw new RefusedError(
        'NOT_ALLOWED',
        `The node does not allow jobs to use ${url.replace(/\/\/[^/]*:.*@/s, '//')}: list its directory in \`jobStorage.allow\`, or in --job-storage of quorate serve`,
      )
    const settings = s3SettingsOf(url, this.options)
    const { openBucket } = await loadS3()
    const bucket = this.#buckets.getOrInsertComputed(settings.bucket, () => openBucket(settings))
    await bucket.client.prepare()
    return { bucket, key: settings.key }
  }
}

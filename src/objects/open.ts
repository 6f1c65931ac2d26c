/** Opens a location as an object store. The code for S3 is loaded only for a URL. */
import { resolve } from 'node:path'
import { onDemand } from '../base/on-demand.js'
import { isUrl, type S3Options } from '../base/urls.js'
import { DirectoryStore } from './directory-store.js'
import type { ObjectStore } from './object-store.js'

export const loadS3 = onDemand(() => import('./s3.js'))

/**
 * It sends no request to S3. `retryMs` is how long a request is repeated after transient failures.
 * @throws InvalidArgumentError; QuorateError `NOT_INSTALLED` without the AWS SDK
 */
export async function openObjectStore(location: string, s3?: S3Options, retryMs?: number): Promise<ObjectStore> {
  if (!isUrl(location)) return new DirectoryStore(resolve(location))
  const store = new (await loadS3()).S3Store(location, s3, retryMs)
  await store.prepare()
  return store
}

/** The functions that return S3 credentials cannot cross threads, so the engine calls them through the link. */
import type { ArchiveAccess } from '../../base/archive-types.js'
import type { S3Credentials, S3Options } from '../../base/urls.js'
import { checkCredentials } from '../../objects/s3-settings.js'
import type { MemberOptions } from '../options.js'

export type CredentialUse = 'archive' | 'restoreFrom'
type Credentials = S3Options['credentials']
type Options = Pick<MemberOptions, 'archive' | 'bootstrap'>

/** Stands for a function in the options that are cloned. No valid credentials are empty. */
const placeholder: S3Credentials = { accessKeyId: '', secretAccessKey: '' }

function mapCredentials<Own extends Options>(
  options: Own,
  map: (credentials: NonNullable<Credentials>, use: CredentialUse) => Credentials,
): Own {
  const mapped = <Access extends ArchiveAccess>(access: Access, use: CredentialUse): Access =>
    access.s3?.credentials ? { ...access, s3: { ...access.s3, credentials: map(access.s3.credentials, use) } } : access
  const { archive, bootstrap } = options
  const source = typeof bootstrap === 'object' && typeof bootstrap.restoreFrom === 'object' && bootstrap.restoreFrom
  return {
    ...options,
    ...(archive && { archive: mapped(archive, 'archive') }),
    ...(source && { bootstrap: { ...bootstrap, restoreFrom: mapped(source, 'restoreFrom') } }),
  }
}

/** In the application's thread: returns options that can be cloned, and the function that serves the engine's calls. */
export function detachCredentials<Own extends Options>(options: Own) {
  const functions = new Map<CredentialUse, () => S3Credentials | Promise<S3Credentials>>()
  const plain = mapCredentials(options, (credentials, use) => {
    if (typeof credentials !== 'function') return checkCredentials(credentials)
    functions.set(use, credentials)
    return placeholder
  })
  const credentials = async (use: CredentialUse): Promise<S3Credentials> => {
    const { accessKeyId, secretAccessKey, sessionToken } = Object(await functions.get(use)!())
    return { accessKeyId, secretAccessKey, sessionToken }
  }
  return { plain, credentials }
}

/** In the engine's thread: puts the functions back. */
export function attachCredentials<Own extends Options>(
  options: Own,
  call: (use: CredentialUse) => Promise<S3Credentials>,
) {
  return mapCredentials(options, (credentials, use) =>
    (credentials as S3Credentials).accessKeyId === placeholder.accessKeyId ? () => call(use) : credentials,
  )
}

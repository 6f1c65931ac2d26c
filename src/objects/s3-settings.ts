/**
 * Resolves an `s3://` URL, the caller's options and the `AWS_*` variables to the settings of a client.
 *
 * Invariants:
 * 1. If there are credentials here, the settings are complete, so no profile and no metadata service is consulted.
 * 2. No error repeats a value that may contain a secret.
 */

import { InvalidArgumentError } from '../base/errors.js'
import type { S3Credentials, S3Options } from '../base/urls.js'

/** The AWS SDK looks up the options that are undefined. */
export interface S3Settings extends S3Options {
  readonly bucket: string
  /** What follows the bucket in the `s3://` URL. It is taken literally, as the AWS CLI does. */
  readonly key: string
}

export const defaultRegion = 'us-east-1'

export const amazonEndpoint = (region: string): string =>
  `https://s3.${region}.amazonaws.com${region.startsWith('cn-') ? '.cn' : ''}`

const variable = (env: NodeJS.ProcessEnv, name: string) => env[name]?.trim() || undefined

/** Throws InvalidArgumentError. */
export function parseS3Url(url: string): Pick<S3Settings, 'bucket' | 'key'> {
  const [, bucket, key = ''] = /^s3:\/\/(\w[\w.-]*)(?:\/(.*))?$/is.exec(url) ?? []
  if (bucket === undefined)
    throw new InvalidArgumentError(
      'Expected a path, or a URL of the form s3://BUCKET/NAME, without quotes. The endpoint and the credentials belong in AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY',
    )
  // HTTP clients and proxies would resolve such parts, and reach another object.
  if (/(?:^|\/)\.\.?(?:\/|$)|^\/|\/\//.test(key) || !key.isWellFormed())
    throw new InvalidArgumentError(`Expected a well-formed name without empty, "." or ".." parts, got ${url}`)
  return { bucket, key }
}

/** Throws InvalidArgumentError, with the code `UNAUTHENTICATED` for invalid credentials. */
export function s3SettingsOf(url: string, options: S3Options = {}): S3Settings {
  const { bucket, key } = parseS3Url(url)
  const { credentials: given = keysIn(process.env) } = options
  const { region, endpoint } = serviceOf(options, process.env, given !== undefined)
  if (region !== undefined && !/^[\w-]+$/.test(region))
    throw new InvalidArgumentError(`Expected a region such as eu-west-1, got ${JSON.stringify(region)}`)
  if (endpoint !== undefined && !(/^https?:\/\/[^@?#]+$/i.test(endpoint) && URL.canParse(endpoint)))
    throw new InvalidArgumentError(
      'Expected the S3 endpoint to begin with https:// or http://, and to have no credentials and no query',
    )
  const credentials = given === undefined || typeof given === 'function' ? given : checkCredentials(given)
  return { bucket, key, region, endpoint: endpoint?.replace(/\/+$/, ''), credentials }
}

function serviceOf(options: S3Options, env: NodeJS.ProcessEnv, withDefaults: boolean): S3Options {
  const region = options.region ?? variable(env, 'AWS_REGION') ?? variable(env, 'AWS_DEFAULT_REGION')
  const endpoint = options.endpoint ?? variable(env, 'AWS_ENDPOINT_URL_S3') ?? variable(env, 'AWS_ENDPOINT_URL')
  if (!withDefaults) return { region, endpoint }
  return { region: region ?? defaultRegion, endpoint: endpoint ?? amazonEndpoint(region ?? defaultRegion) }
}

/** Half of a pair is an error, because the SDK would otherwise act as another identity. */
function keysIn(env: NodeJS.ProcessEnv): S3Credentials | undefined {
  const [accessKeyId, secretAccessKey] = [variable(env, 'AWS_ACCESS_KEY_ID'), variable(env, 'AWS_SECRET_ACCESS_KEY')]
  if (accessKeyId === undefined && secretAccessKey === undefined) return undefined
  if (accessKeyId === undefined || secretAccessKey === undefined)
    throw noCredentials('only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set')
  return checkCredentials({ accessKeyId, secretAccessKey, sessionToken: variable(env, 'AWS_SESSION_TOKEN') })
}

/**
 * Returns options that take nothing from `process.env`, unless its `AWS_*` variables equal those of `env`. With
 * `isLazy`, missing keys are reported by the first request, for a store that may never use S3.
 */
export function withVariables<Options extends S3Options>(
  env: NodeJS.ProcessEnv,
  options: Options | undefined,
  isLazy = false,
): Options | undefined {
  const differing = Object.keys({ ...env, ...process.env }).find(
    (name) => name.startsWith('AWS_') && variable(env, name) !== variable(process.env, name),
  )
  if (differing === undefined) return options
  const keys = () => {
    const found = keysIn(env)
    if (found !== undefined) return found
    throw noCredentials(
      `the option \`env\` has no keys, and the AWS SDK finds profiles and roles only through process.env, where ${differing} differs`,
    )
  }
  const credentials = options?.credentials ?? (isLazy ? keys : keys())
  return { ...options, ...serviceOf(options ?? {}, env, true), credentials } as Options
}

export const noCredentials = (reason: string) =>
  new InvalidArgumentError(
    `There are no credentials for S3: ${reason}. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in a program pass \`s3.credentials\` (for jobs, \`jobStorage.credentials\`)`,
    'UNAUTHENTICATED',
  )

/** Returns a plain copy. Throws InvalidArgumentError `UNAUTHENTICATED`. */
export function checkCredentials(credentials: S3Credentials): S3Credentials {
  const { accessKeyId, secretAccessKey, sessionToken } = Object(credentials) as S3Credentials
  const isValid = (value: unknown) => typeof value === 'string' && /^[ -~]+$/.test(value)
  if (isValid(accessKeyId) && isValid(secretAccessKey) && (!sessionToken || isValid(sessionToken)))
    return { accessKeyId, secretAccessKey, sessionToken: sessionToken || undefined }
  throw new InvalidArgumentError(
    'Expected the credentials for S3 to have an `accessKeyId` and a `secretAccessKey`, as strings without line breaks',
    'UNAUTHENTICATED',
  )
}

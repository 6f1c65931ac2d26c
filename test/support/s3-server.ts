/** Runs SeaweedFS, a real S3 server, on loopback with dummy keys. */
import { spawnSync } from 'node:child_process'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { S3Store } from '../../src/objects/s3.js'
import { S3Client } from '../../src/objects/s3-client.js'
import { s3SettingsOf } from '../../src/objects/s3-settings.js'
import { isRunning, killChild, spawnChild } from './child.js'
import { failureOf, until } from './conditions.js'
import { freePorts } from './directories.js'

export const credentials = { accessKeyId: 'dummy-access-key', secretAccessKey: 'dummy/secret+key' }

export type S3Server = Awaited<ReturnType<typeof startS3>>

/** The server has the empty bucket `backups`. */
export async function startS3() {
  if (spawnSync('weed', ['help']).error)
    throw new Error('This test needs `weed` on the PATH: micromamba create -p DIR -c conda-forge seaweedfs=4.18')
  const directory = await mkdtemp(join(tmpdir(), 'quorate-s3-'))
  const keys = [{ accessKey: credentials.accessKeyId, secretKey: credentials.secretAccessKey }]
  const identities = [{ name: 'test', credentials: keys, actions: ['Admin', 'Read', 'Write', 'List'] }]
  await writeFile(join(directory, 's3.json'), JSON.stringify({ identities }))
  const ports = await freePorts(8)
  const words = [
    ...['server', '-dir=.', '-ip=127.0.0.1', '-ip.bind=127.0.0.1', '-master.telemetry=false'],
    ...['-master.volumeSizeLimitMB=200', '-volume.max=60', '-volume.minFreeSpace=0'],
    ...['-s3', '-s3.config=s3.json', '-s3.port.iceberg=0', '-s3.iam=false'],
    ...['-s3.localSocket=s3.sock', '-filer.localSocket=filer.sock'],
    ...['s3', 'master', 'volume', 'filer'].flatMap((part, at) => [
      `-${part}.port=${ports[2 * at]}`,
      `-${part}.port.grpc=${ports[2 * at + 1]}`,
    ]),
  ]
  const child = spawnChild('weed', words, {
    cwd: directory,
    env: { PATH: process.env['PATH'], TMPDIR: directory },
    stdio: 'ignore',
  })
  const close = () => killChild(child).then(() => rm(directory, { recursive: true, force: true }))
  const options = { endpoint: `http://127.0.0.1:${ports[0]}`, region: 'us-east-1', credentials }
  const prepare = async () => {
    const { signal } = new AbortController()
    const tolerated = ['BucketAlreadyExists', 'BucketAlreadyOwnedByYou']
    await new S3Client(s3SettingsOf('s3://backups', options), 0).send(
      {
        subject: ['PUT', ''],
        tolerated,
        call: (send, sdk, Bucket) => send(new sdk.CreateBucketCommand({ Bucket })),
        read: () => {},
      },
      signal,
    )
    const store = new S3Store('s3://backups', options, 0)
    await store.put('probe', Buffer.alloc(100_000), signal)
    await store.delete('probe', signal)
  }
  let failure: unknown
  const isReady = async () => {
    if (!isRunning(child)) throw new Error(`SeaweedFS has exited with ${child.exitCode}`)
    failure = await failureOf(prepare())
    return failure === undefined
  }
  await until(isReady, () => `${failure}`, 90_000, 200).catch((error) => close().then(() => Promise.reject(error)))
  const environment = {
    AWS_ENDPOINT_URL_S3: options.endpoint,
    AWS_REGION: options.region,
    AWS_ACCESS_KEY_ID: credentials.accessKeyId,
    AWS_SECRET_ACCESS_KEY: credentials.secretAccessKey,
    AWS_SESSION_TOKEN: '',
    AWS_EC2_METADATA_DISABLED: 'true',
  }
  return { options, environment, child, close }
}

/** Tests where the endpoint and the credentials for S3 come from. Every source is a file or a mock on loopback. */
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromFiles, type LocalStore, type Node, open, openLocal, toArray } from '../../src/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { expectFailure, scenario } from '../backup/archive/support.js'
import { shell } from '../command/support.js'
import { S3Mock } from '../support/s3-mock.js'

const withoutKeys = 'unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY; export AWS_EC2_METADATA_DISABLED=true'

/** The ids of the keys and the regions with which the requests were signed. */
const signers = ({ requests }: S3Mock) => [
  ...new Set(requests.map(({ headers }) => /=([^/]+)\/\d+\/([^/]+)/.exec(headers.authorization!)!.slice(1).join(' '))),
]

describe('the credentials for S3', () => {
  const profile = (s3: S3Mock) =>
    `[profile shop]\nregion=eu-west-1\nendpoint_url=${s3.options.endpoint}\naws_access_key_id=dummy-profile\naws_secret_access_key=dummy\n`
  const sort = 'echo tea | quorate run sort - --reducers 8 --out s3://shop/out'

  scenario('come from a profile, with its region and endpoint', async ({ directory }) => {
    await using s3 = await S3Mock.start()
    writeFileSync(join(directory, 'config'), profile(s3))
    // Without the profile's endpoint, the request would go to Amazon. The guard makes that fail on this machine.
    const guard = `import dns from 'node:dns'; dns.lookup = (host) => { throw new Error('looked up ' + host) }`
    writeFileSync(join(directory, 'loopback.mjs'), guard)
    const variables = 'AWS_CONFIG_FILE=config AWS_PROFILE=shop NODE_OPTIONS=--import=$PWD/loopback.mjs'
    const ending = await shell(directory, `${withoutKeys} ${variables}; unset AWS_ENDPOINT_URL; ${sort}`)
    expect(ending).to.include({ code: 0, error: '' })
    expect(signers(s3)).to.deep.equal(['dummy-profile eu-west-1'])
  })

  scenario("come from a container's role, which a job does not request again for each part", async ({ directory }) => {
    const role = {
      AccessKeyId: 'dummy-role',
      SecretAccessKey: 'dummy',
      Token: 'dummy-token',
      Expiration: '2999-01-01T00:00:00Z',
    }
    await using s3 = await S3Mock.start()
    await using agent = await S3Mock.start({ role: JSON.stringify(role) })
    const variables = `AWS_ENDPOINT_URL=${s3.options.endpoint} AWS_CONTAINER_CREDENTIALS_FULL_URI=${agent.options.endpoint}/agent/role`
    expect(await shell(directory, `${withoutKeys} ${variables}; ${sort}`)).to.include({ code: 0, error: '' })
    expect(signers(s3)).to.deep.equal(['dummy-role us-east-1'])
    expect(s3.requests[0]!.headers).to.include({ 'x-amz-security-token': 'dummy-token' })
    // The job first checks the output's location, and then writes it.
    expect(agent.requests).to.have.length(2)
  })

  scenario('are required before anything is sent or created', async ({ directory }) => {
    await using s3 = await S3Mock.start()
    writeFileSync(join(directory, 'config'), profile(s3))
    const halfAPair = 'AWS_ACCESS_KEY_ID=dummy AWS_CONFIG_FILE=config AWS_PROFILE=shop'
    for (const [command, reason] of Object.entries({
      'quorate verify s3://shop/a': /no usable profile or role/,
      'quorate restore s3://shop/a --local data': /no usable profile or role/,
      [`${halfAPair} quorate verify s3://shop/a`]: /only one of/,
    })) {
      const ending = await shell(directory, `${withoutKeys} AWS_ENDPOINT_URL=${s3.options.endpoint}; ${command}`)
      expect(ending.error, command)
        .to.match(/no credentials for S3/)
        .and.match(reason)
      expect(ending.code, command).to.equal(2)
    }
    expect([s3.requests.length, existsSync(join(directory, 'data'))]).to.deep.equal([0, false])
  })

  scenario('come from the option `env` for an archive, a restore and a job', async ({ directory }) => {
    await using s3 = await S3Mock.start({ text: 'tea' })
    const variables = { ...s3.environment, AWS_ACCESS_KEY_ID: 'dummy-option', AWS_REGION: 'auto' }
    const openWith = (name: string, env: object) =>
      open({ location: join(directory, name), workers: 1, env: { ...variables, ...env } })
    await using store = await openWith('data', { QUORATE_ARCHIVE: 's3://shop/archive' })
    await store.kv.put('greeting', 'hello')
    const job = store.mapReduce({ job: 'word-count', input: fromFiles('s3://shop/text'), output: toArray() })
    expect((await job.result()).output.pairs).to.deep.equal([['tea', 1]])
    await store.close()
    await using restored = await openWith('restored', { QUORATE_RESTORE: 's3://shop/archive' })
    expect(await restored.kv.view('', 'text').get('greeting')).to.include({ value: 'hello' })
    expect(signers(s3)).to.deep.equal(['dummy-option auto'])
  })

  scenario('come from the option `env` for the call `restore`', async ({ directory }) => {
    await using s3 = await S3Mock.start()
    const archive = { to: 's3://shop/archive', s3: s3.options }
    await using store = await openLocal({ location: join(directory, 'data'), archive })
    await store.kv.put('greeting', 'hello')
    await store.close()
    s3.requests.length = 0
    const env = { ...s3.environment, AWS_ACCESS_KEY_ID: 'dummy-option', AWS_REGION: 'auto' }
    const before = process.env
    process.env = { ...before, ...s3.environment, AWS_EC2_METADATA_DISABLED: 'true' }
    try {
      await using local = (await open({ location: join(directory, 'local'), env })) as LocalStore
      expect(await local.restore(archive.to)).to.include({ entries: 1 })
      const options = { location: join(directory, 'a'), transport: new MemoryNetwork().transport('a') }
      await using node = (await open({ ...options, env: { ...env, QUORATE_BOOTSTRAP: 'a=a' } })) as Node
      expect(await node.cluster.restore({ from: archive.to })).to.include({ entries: 1 })
    } finally {
      process.env = before
    }
    expect(signers(s3)).to.deep.equal(['dummy-option auto'])
  })

  scenario('do not come from the process if the option `env` has none', async ({ directory }) => {
    await using s3 = await S3Mock.start()
    const env = { QUORATE_ARCHIVE: 's3://shop/archive', AWS_ENDPOINT_URL: s3.options.endpoint }
    await expectFailure(open({ location: join(directory, 'data'), env }), 'UNAUTHENTICATED', /`env` has no keys/)
    expect([s3.requests.length, existsSync(join(directory, 'data'))]).to.deep.equal([0, false])
  })
})

// A real S3 server with its variables, and a local store with one key.
import { writeFileSync } from 'node:fs'
import { openLocal } from 'quorate'

const { credentials, startS3 } = await import(`${process.env.TEST_SUPPORT}s3-server.js`)
const server = await startS3()
Object.assign(process.env, server.environment)
const variables = Object.entries(server.environment).map((pair) => pair.join('='))
writeFileSync('.setup.sh', `export ${variables.join(' ')}`)
writeFileSync('credentials.json', JSON.stringify(credentials))
const store = await openLocal({ location: './data' })
await store.kv.put('greeting', 'hello')
await store.close()

export const { close } = server

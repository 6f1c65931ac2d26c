// A real S3 server with its variables.
import { writeFileSync } from 'node:fs'

const { startS3 } = await import(`${process.env.TEST_SUPPORT}s3-server.js`)
const server = await startS3()
Object.assign(process.env, server.environment)
const variables = Object.entries(server.environment).map((pair) => pair.join('='))
writeFileSync('.setup.sh', `export ${variables.join(' ')}`)

export const { close } = server

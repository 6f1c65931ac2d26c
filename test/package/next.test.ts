/** Builds the manual's Next.js application as a standalone server, and runs it away from its project. */
import { cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect } from 'chai'
import { read } from '../docs/support/pages.js'
import { killChild, spawnChild, watchOutput } from '../support/child.js'
import { freePorts, withTempDirectory } from '../support/directories.js'
import { thoroughIt } from '../support/thorough.js'
import { cleanEnvironment, createProject, npmInstall, pack, programTimeoutMs, run } from './support/toolchains.js'

const files = {
  'next.config.mjs': `export default { output: 'standalone', serverExternalPackages: ['quorate'] }`,
  'store.mjs': /import \{ join \}[^`]*/.exec(read('docs/start/embedding.md'))![0],
  'jobs/lines.mjs': `import { defineJob } from 'quorate/mapreduce'
    export default defineJob({ name: 'lines', map: (_, { emit }) => emit('lines', 1), reduce: (_, all) => all.length })`,
  'app/run/route.js': `import { fromItems, toArray } from 'quorate'
    import { getStore } from '../../store.mjs'
    export async function GET() {
      const store = await getStore()
      const run = async (job) => (await store.mapReduce({ job, input: fromItems(['a', 'a']), output: toArray() }).result()).output.pairs
      const { thread, leveldb } = store.status()
      return Response.json({ thread, leveldb, outputs: [await run('lines'), await run('word-count')] })
    }`,
  'app/quorate/[[...path]]/route.js': `import { statusFetchHandler } from 'quorate/status'
    import { getStore } from '../../../store.mjs'
    let status
    export const GET = async (request) => (status ??= statusFetchHandler(await getStore(), { path: '/quorate' }))(request)`,
}

describe('a standalone build of Next.js', function () {
  this.timeout(3 * programTimeoutMs)

  for (const bundler of ['turbopack', 'webpack'])
    thoroughIt(`has the binaries, the thread and the task processes with ${bundler}`, () =>
      withTempDirectory(async (directory) => {
        const project = createProject(join(directory, 'project'))
        for (const [path, content] of Object.entries(files)) {
          mkdirSync(dirname(join(project, path)), { recursive: true })
          writeFileSync(join(project, path), content)
        }
        await run([...npmInstall, await pack(project), 'next@16', 'react@19', 'react-dom@19'], project)
        const quiet = { ...cleanEnvironment, NEXT_TELEMETRY_DISABLED: '1' }
        await run(['node_modules/.bin/next', 'build', `--${bundler}`], project, quiet)
        cpSync(join(project, '.next/standalone'), join(directory, 'server'), {
          recursive: true,
          verbatimSymlinks: true,
        })
        // The server sets NODE_ENV=production itself.
        await run(['node_modules/.bin/quorate', 'init', join(directory, 'data')], project)
        rmSync(project, { recursive: true })

        const [http, port] = await freePorts(2)
        const env = {
          ...quiet,
          HOSTNAME: '127.0.0.1',
          PORT: `${http}`,
          QUORATE_BOOTSTRAP: `a=${port}`,
          QUORATE_DATA: join(directory, 'data'),
        }
        const server = spawnChild(process.execPath, [join(directory, 'server/server.js')], { env })
        server.stderr.pipe(process.stderr)
        try {
          await watchOutput(server.stdout)(/Ready/)
          expect(await (await fetch(`http://127.0.0.1:${http}/run`)).json()).to.deep.equal({
            thread: true,
            leveldb: { build: 'quorate' },
            outputs: [[['lines', 2]], [['a', 2]]],
          })
          expect(readFileSync(`/proc/${server.pid}/maps`, 'utf8')).to.include('fs-native-extensions')
          expect((await fetch(`http://127.0.0.1:${http}/quorate/ready`)).status).to.equal(200)
        } finally {
          await killChild(server)
        }
      }),
    )
})

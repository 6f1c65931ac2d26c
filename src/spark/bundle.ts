/**
 * Bundles a job, the modules that it imports and executor.ts into one file that needs only Node.js.
 *
 * Invariants:
 * 1. Packages are resolved as Node.js resolves them, so the job has the same code as without Spark.
 * 2. The job's module is evaluated only in task processes.
 */
import { createRequire } from 'node:module'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import type * as Esbuild from 'esbuild'
import { InvalidArgumentError, messageOf, QuorateError } from '../base/errors.js'
import { moduleUrl, packageFileUrl } from '../base/package-files.js'

/**
 * Writes the bundle to `path`.
 * @throws InvalidArgumentError `INVALID_JOB`; QuorateError `NOT_INSTALLED` without esbuild
 */
export async function bundleJob(job: URL, path: string): Promise<void> {
  const [executor, url, module] = [fileURLToPath(moduleUrl('spark/executor')), job.href, fileURLToPath(job)]
  const contents = `import { main } from ${JSON.stringify(executor)}
    await main(${JSON.stringify(url)}, () => import(${JSON.stringify(module)}))`
  const esbuild = findEsbuild(job)
  try {
    await esbuild.build({
      stdin: { contents, resolveDir: dirname(module) },
      outfile: path,
      bundle: true,
      logLevel: 'silent',
      platform: 'node',
      format: 'esm',
      target: 'node26',
      keepNames: true,
      // By default, esbuild may choose the `module` build of a package, which Node.js never loads.
      conditions: [],
      mainFields: ['main'],
      alias: { 'quorate/mapreduce': fileURLToPath(moduleUrl('mapreduce/index')) },
      // A bundled module needs no transpiler.
      external: ['jiti'],
      // CommonJS modules expect these three names.
      banner: { js: "const require = (await import('node:module')).createRequire(import.meta.url);" },
      define: { __dirname: 'import.meta.dirname', __filename: 'import.meta.filename' },
    })
  } catch (cause) {
    const [first] = (cause as Partial<Esbuild.BuildFailure>).errors ?? []
    const reason = first?.location ? `${first.location.file}:${first.location.line}: ${first.text}` : messageOf(cause)
    throw new InvalidArgumentError(`The job cannot be bundled for Spark: ${reason}`, 'INVALID_JOB', { cause })
  } finally {
    await esbuild.stop()
  }
}

/** Under `npx`, or if this package is a link, the application's packages cannot be found from this file. */
function findEsbuild(job: URL): typeof Esbuild {
  for (const from of [packageFileUrl('package.json'), job, join(process.cwd(), 'package.json')])
    try {
      return createRequire(from)('esbuild')
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'MODULE_NOT_FOUND') throw error
    }
  throw new QuorateError('NOT_INSTALLED', 'A job is bundled for Spark with esbuild: run `npm install esbuild`', false)
}

/**
 * Loads the module of a job, in whatever form its author has it: TypeScript also where Node.js does not read that, or
 * not all of it (enums, `./helper.js` for `helper.ts`), and CommonJS that requires this package where Node.js refuses
 * to require an ES module. `quorate/mapreduce` is there also where the package is not installed, as under `npx`.
 *
 * Invariant: a module is loaded once in a thread, and what Node.js can load by itself it does.
 */
import { fileURLToPath } from 'node:url'

/**
 * The file that `quorate/mapreduce` resolves to in a job's module. It is the job that depends on it: the loader uses
 * none of its exports, and passes them on as they are.
 */
const packageEntry = new URL('../index.js', import.meta.url).href

const translated = new Map<string, Promise<unknown>>()

/** The default export. */
export async function loadDefault(url: string): Promise<unknown> {
  const known = translated.get(url)
  if (known !== undefined) return defaultOf(await known)
  try {
    return defaultOf(await import(url))
  } catch (error) {
    const isTypeScript = /^file:.*\.[cm]?ts$/.test(url)
    const { code, message } = error as NodeJS.ErrnoException
    const lacksPackage = /^Cannot find (?:package|module) 'quorate['/]/.test(message)
    if (!isTypeScript && !lacksPackage && code !== 'ERR_REQUIRE_ESM') throw error
    const loading = translate(url)
    translated.set(url, loading)
    loading.catch(() => translated.delete(url))
    return defaultOf(await loading)
  }
}

async function translate(url: string): Promise<unknown> {
  const { createJiti } = await import('jiti')
  // This package is not translated with it: that takes seconds.
  const virtualModules = { 'quorate/mapreduce': await import(packageEntry) }
  return createJiti(url, { fsCache: false, interopDefault: false, virtualModules }).import(fileURLToPath(url))
}

/**
 * Compiled to CommonJS, a default export is a field of what Node.js takes for the default export. And what is
 * translated from CommonJS has no default export at all.
 */
function defaultOf(module: unknown): unknown {
  const { default: exported = module } = module as { default?: unknown }
  const isCompiled = typeof exported === 'object' && exported !== null && '__esModule' in exported
  return isCompiled ? (exported as { default?: unknown }).default : exported
}

/**
 * Loads the module of a job, and transpiles it if Node.js cannot load it natively. That covers TypeScript that
 * Node.js does not support (enums, `./helper.js` for `helper.ts`). It also provides `quorate/mapreduce` where the
 * package is not installed, as under `npx`.
 *
 * Invariant: a module is loaded once per process, and natively whenever Node.js can do so.
 */
import { fileURLToPath } from 'node:url'
import { moduleUrl } from '../../base/package-files.js'

/**
 * The file that `quorate/mapreduce` resolves to in a job's module. It is the job that depends on it: the loader uses
 * none of its exports, and passes them on as they are.
 */
const packageEntry = moduleUrl('mapreduce/index').href

const transpiled = new Map<string, Promise<unknown>>()
const bundled = new Map<string, () => Promise<unknown>>()

/** Makes a module that is part of the running bundle available under the URL of its source file. */
export function provideModule(url: string, load: () => Promise<unknown>): void {
  bundled.set(url, load)
}

/** Loads a module and returns its default export. */
export async function loadDefault(url: string): Promise<unknown> {
  const known = bundled.get(url)?.() ?? transpiled.get(url)
  if (known !== undefined) return defaultOf(await known)
  try {
    return defaultOf(await import(url))
  } catch (error) {
    const isTypeScript = /^file:.*\.[cm]?ts$/.test(url)
    const { message } = error as Error
    const lacksPackage = /^Cannot find (?:package|module) 'quorate['/]/.test(message)
    if (!isTypeScript && !lacksPackage) throw error
    const loading = transpile(url)
    transpiled.set(url, loading)
    loading.catch(() => transpiled.delete(url))
    return defaultOf(await loading)
  }
}

async function transpile(url: string): Promise<unknown> {
  const { createJiti } = await import('jiti')
  // This package is provided as a virtual module, because transpiling it too would take seconds.
  const virtualModules = { 'quorate/mapreduce': await import(packageEntry) }
  return createJiti(url, { fsCache: false, interopDefault: false, virtualModules }).import(fileURLToPath(url))
}

/**
 * Finds the default export. In a module that was compiled to CommonJS, it is a property of what Node.js considers the
 * default export. A module that was transpiled from CommonJS has no default export, so the module itself is used.
 */
function defaultOf(module: unknown): unknown {
  const { default: exported = module } = module as { default?: unknown }
  const isCompiled = typeof exported === 'object' && exported !== null && '__esModule' in exported
  return isCompiled ? (exported as { default?: unknown }).default : exported
}

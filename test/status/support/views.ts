/** Reads a node's health through each of its interfaces. */
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import type { Node } from '../../../src/index.js'
import { statusHandler } from '../../../src/status/index.js'
import { textOf, withServer } from './http.js'

const main = fileURLToPath(new URL('../../../bundle/command/main.js', import.meta.url))

/** Requests one path from the node's status handler. */
export async function httpOf(node: Node, path: string): Promise<{ code: number; text: string }> {
  let response = { code: 0, text: '' }
  await withServer(statusHandler(node, { authorize: () => true }), async (url) => {
    response = await textOf(url + path)
  })
  return response
}

/** Returns the value of every series, by its name without the prefix. Throws if the scrape fails. */
export async function metricsOf(node: Node): Promise<Record<string, number>> {
  const { code, text } = await httpOf(node, '/metrics')
  if (code !== 200) throw new Error(`The scrape failed with status ${code}: ${text}`)
  return Object.fromEntries(
    [...text.matchAll(/^quorate_(.*) (\S+)$/gm)].map(([, name, value]) => [name, Number(value)]),
  )
}

/** Returns the value of a series, or undefined if there is none. */
export async function metricOf(node: Node, series: string): Promise<number | undefined> {
  return (await metricsOf(node))[series]
}

/** Runs `quorate status`. */
export function statusCommand(seed: string, secret?: string): Promise<{ code: unknown; out: string; error: string }> {
  const env = { ...process.env, QUORATE_SECRET: secret }
  return new Promise((resolve) =>
    execFile(process.execPath, [main, 'status', '--seeds', seed], { env }, (failure, out, error) =>
      resolve({ code: failure?.code ?? 0, out, error }),
    ),
  )
}

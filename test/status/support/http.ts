/** Serves a request handler on a free loopback port, and fetches text from it. */
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'

export async function withServer(listener: RequestListener, run: (url: string) => Promise<void>): Promise<void> {
  const server = createServer(listener)
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  try {
    await run(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)
  } finally {
    server.closeAllConnections()
    await new Promise((resolve) => server.close(resolve))
  }
}

export async function textOf(url: string, init?: RequestInit): Promise<{ code: number; text: string }> {
  const response = await fetch(url, init)
  return { code: response.status, text: await response.text() }
}

/**
 * EtcdWriter puts values as an application that expects failures would: each attempt has a deadline, and after a failed
 * one the writer connects to the next endpoint. It uses `node:http2`, because grpc-connection.ts can neither cancel a
 * call nor send a large one.
 *
 * Invariant: an attempt never waits behind TCP's backoff on a connection that has already missed a deadline.
 */
import { type ClientHttp2Session, connect } from 'node:http2'
import { setTimeout as sleep } from 'node:timers/promises'
import { putRequest } from '../peers/etcd-client.js'

/** The same limit as quorate's default for a call. */
const requestTimeoutMs = 10_000
const retryPauseMs = 25

export interface EtcdWriterOptions {
  readonly endpoints: readonly string[]
  readonly attemptTimeoutMs: number
}

export class EtcdWriter {
  readonly #options: EtcdWriterOptions
  #connections = 0
  #session: ClientHttp2Session

  constructor(options: EtcdWriterOptions) {
    this.#options = options
    this.#session = this.#connect()
  }

  #connect(): ClientHttp2Session {
    const { endpoints } = this.#options
    // An error also closes the streams of the session, which fails their attempts.
    return connect(endpoints[this.#connections++ % endpoints.length]!).on('error', () => {})
  }

  async put(key: string, value: Uint8Array): Promise<void> {
    for (const endMs = Date.now() + requestTimeoutMs; Date.now() < endMs; await sleep(retryPauseMs)) {
      const session = this.#session
      if (!session.closed && !session.destroyed && (await this.#attempt(key, value))) return
      if (session !== this.#session) continue
      session.destroy()
      this.#session = this.#connect()
    }
    throw new Error(`etcd did not acknowledge a put within ${requestTimeoutMs} ms`)
  }

  #attempt(key: string, value: Uint8Array): Promise<boolean> {
    const { path, message } = putRequest(Buffer.from(key), value)
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, this.#options.attemptTimeoutMs, false)
      this.#session
        .request({ ':method': 'POST', ':path': path, 'content-type': 'application/grpc', te: 'trailers' })
        .on('trailers', (trailers) => resolve(trailers['grpc-status'] === '0'))
        .on('error', () => {})
        .on('close', () => {
          clearTimeout(timer)
          resolve(false)
        })
        .resume()
        .end(message)
    })
  }

  close(): void {
    this.#session.destroy()
  }
}

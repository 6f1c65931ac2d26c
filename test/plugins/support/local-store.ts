/** Gives the tests of a suite one real local store, which is empty at the start of each test. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { openLocal, type Store } from '../../../src/index.js'

export function useLocalStore(): { readonly kv: Store } {
  let location: string
  let store: Awaited<ReturnType<typeof openLocal>>
  before(async () => {
    location = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    store = await openLocal({ location })
  })
  beforeEach(() => store.kv.clear({ prefix: '' }))
  after(async () => {
    await store?.close()
    await rm(location, { recursive: true, force: true })
  })
  return {
    get kv() {
      return store.kv
    },
  }
}

/** Checks that the committed listing of the public API is current, so that every change to the API shows in a diff. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { apiListing, apiListingFile } from '../../scripts/reference/api-listing.js'
import { withTempDirectory } from '../support/directories.js'

describe('the listing of the public API', () => {
  it('is up to date', () => {
    const advice =
      'The public API has changed. Run `npm run docs`, and review and commit test/compatibility/public-api.txt'
    // Mocha would show a diff of only the first few kilobytes.
    expect(readFileSync(apiListingFile, 'utf8') === apiListing(), advice).to.equal(true)
  })

  /** Lists a package whose entry point is `index`, without the header. */
  const listingOf = (modules: Record<string, string>) =>
    withTempDirectory(async (directory) => {
      const manifest = { name: 'sample', exports: { '.': { default: './index.js' } } }
      writeFileSync(join(directory, 'package.json'), JSON.stringify(manifest))
      for (const [name, text] of Object.entries(modules)) writeFileSync(join(directory, `${name}.d.ts`), text)
      return apiListing(directory).split('\n').slice(2).join('\n')
    })

  it('has the exports and all that they refer to, in a canonical form', async () => {
    const listing = await listingOf({
      index: `export { open as connect, type Store } from './store.js'`,
      store: `
        import type { Server as Http } from 'node:http'
        import type { Options as Common } from './common.js'
        interface Options extends Common { server: Http; mode: import('./common.js').Mode }
        /** A comment. */
        export declare class Store { #private; private secret: Hidden; put(a: 2): void; put(a: 1): void; get(): void }
        export declare function open(options: Options): Store
        export interface Hidden {}
        export {}`,
      common: `
        declare const limits: { b: 2, a: 1 }
        export interface Options { limits?: typeof limits }
        export type Mode = 'write' | 'read'
        export {}`,
    })
    expect(listing).to.equal(`module "sample" {
    export type Store;
    export open as connect;
}

type Mode =
    | "read"
    | "write"

interface Options@common {
    limits?: typeof limits;
}

interface Options@store extends Options@common {
    mode: Mode;
    server: import("node:http").Server;
}

class Store {
    get(): void;
    put(a: 2): void;
    put(a: 1): void;
}

const limits: {
    a: 1;
    b: 2;
};

function open(options: Options@store): Store;
`)
  })
})

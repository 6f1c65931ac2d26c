/**
 * `npm run docs`: replaces the contents of docs/reference, and the listing of the public API. Exits with 1 if a source
 * comment needs a change.
 */
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { apiListing, apiListingFile } from './reference/api-listing.js'
import { generateReference, referenceDirectory } from './reference/generate.js'

writeFileSync(apiListingFile, apiListing())
const { pages, problems } = await generateReference()
rmSync(referenceDirectory, { recursive: true, force: true })
for (const [name, text] of pages) {
  const path = join(referenceDirectory, name)
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(path, text)
}
console.log(`Wrote ${pages.size} pages to docs/reference, and the listing of the public API`)
for (const problem of problems) console.error(problem)
if (problems.length > 0) process.exitCode = 1

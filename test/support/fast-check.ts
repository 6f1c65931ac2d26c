/** fast-check with the seed of this run. Tests import it from here, and the linter rejects a direct import. */
// biome-ignore lint/style/noRestrictedImports: this is the one permitted import
import * as fc from 'fast-check'
import { firstSeed } from './seed.js'

fc.configureGlobal({ seed: firstSeed })

export { fc }

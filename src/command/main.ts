#!/usr/bin/env node
/**
 * The executable behind `npx quorate`.
 *
 * Invariant: it imports nothing else statically, because such modules are compiled before the cache is enabled.
 */
import { useCompileCache } from './compile-cache.js'

useCompileCache()
const { runProgram } = await import('./program.js')
await runProgram()

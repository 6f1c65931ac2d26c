/** The form of a change to classic-level's source, and the names that the lists of changes share. */

/** @typedef {{ file: string, find: string, replace: string }} Change */

export const leveldb = 'deps/leveldb/leveldb-1.20'
export const database = `${leveldb}/db/db_impl.cc`
export const posix = `${leveldb}/util/env_posix.cc`

/** @type {(file: string, find: string, code: string) => Change} */
export const before = (file, find, code) => ({ file, find, replace: code + find })
/** @type {(file: string, find: string, code: string) => Change} */
export const after = (file, find, code) => ({ file, find, replace: find + code })

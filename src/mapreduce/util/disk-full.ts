/** What to say when a disk is full: the system's own message has no path. */
const fullCodes = ['ENOSPC', 'EDQUOT']

/** The same error; for one of a full disk one that names the folder. */
export function withFolder(error: unknown, folder: string, what: string): unknown {
  const { code } = (error ?? {}) as NodeJS.ErrnoException
  if (code === undefined || !fullCodes.includes(code)) return error
  return Object.assign(new Error(`the disk of ${what} ${folder} is full`, { cause: error }), { code })
}

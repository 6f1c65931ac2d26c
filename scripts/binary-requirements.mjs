/** Finds what a Linux binary requires beyond what Node.js does, from the names in its table of strings. */

const oldestGlibc = 28
const systemLibrary = /^lib(?:c|m|dl|pthread)\.so/

/**
 * Returns the libraries and the versions of glibc that an old or a minimal system may lack.
 * @param {Buffer} binary
 */
export function unportableRequirements(binary) {
  const names = binary.toString('latin1').match(/(?<=\0)(?:lib[\w+-]+\.so[.\d]*|GLIBC_[\w.]+)(?=\0)/g) ?? []
  return [...new Set(names)].filter((name) =>
    name.startsWith('lib') ? !systemLibrary.test(name) : !(Number(name.split('.')[1]) <= oldestGlibc),
  )
}

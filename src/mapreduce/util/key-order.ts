/**
 * Orders strings by their UTF-8 bytes, which is the same as by code points. JavaScript orders strings by UTF-16 code
 * units, which gives a different result when surrogates are involved.
 */

/** Compares two strings by their UTF-8 bytes. */
export function compareTextByBytes(left: string, right: string): number {
  const length = Math.min(left.length, right.length)
  for (let index = 0; index < length; index++) {
    const a = left.charCodeAt(index)
    const b = right.charCodeAt(index)
    if (a !== b) return rank(a) - rank(b)
  }
  return left.length - right.length
}

/** Ranks surrogates, which encode code points above U+FFFF, after all other code units. */
function rank(unit: number): number {
  if (unit < 0xd800) return unit
  return unit >= 0xe000 ? unit - 0x800 : unit + 0x2000
}

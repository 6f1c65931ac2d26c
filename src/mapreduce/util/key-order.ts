/**
 * The order of texts by their bytes, which is by code points. JavaScript's own order of strings is by UTF-16 units, and
 * differs where surrogates are involved.
 */

/** The order of two texts by their UTF-8 bytes. */
export function compareTextByBytes(left: string, right: string): number {
  const length = Math.min(left.length, right.length)
  for (let index = 0; index < length; index++) {
    const a = left.charCodeAt(index)
    const b = right.charCodeAt(index)
    if (a !== b) return rank(a) - rank(b)
  }
  return left.length - right.length
}

/** Lifts surrogates, which stand for code points over U+FFFF, above the rest of the plane. */
function rank(unit: number): number {
  if (unit < 0xd800) return unit
  return unit >= 0xe000 ? unit - 0x800 : unit + 0x2000
}

/**
 * Names the columns of a table, and matches them with the fields that a job reads.
 *
 * Invariant: a field matches a column in another letter case only if no other column could be meant.
 */

/** Returns the column names of a header. An unnamed third column is `column_3`, and a second `price` is `price_2`. */
export function namesOf(cells: readonly string[]): string[] {
  const names = new Set<string>()
  for (const [index, cell] of cells.entries()) {
    // `__proto__` cannot be assigned as a field of an object.
    const plain = cell === '' || cell === '__proto__' ? `column_${index + 1}` : cell
    let name = plain
    for (let count = 2; names.has(name); count++) name = `${plain}_${count}`
    names.add(name)
  }
  return [...names]
}

/** Returns the name that equals `field` or else, if there is only one, the name that differs in letter case. */
export function findColumn(field: string, names: readonly string[]): string | undefined {
  if (names.includes(field)) return field
  const similar = names.filter((name) => name.toLowerCase() === field.toLowerCase())
  return similar.length === 1 ? similar[0] : undefined
}

/** Returns the names of the columns, each in the letter case in which `fields` has it. */
export function spelledAs(fields: readonly string[] | undefined, names: readonly string[]): string[] {
  const spelled = [...names]
  for (const field of fields ?? []) {
    const name = findColumn(field, names)
    if (name !== undefined && !fields!.includes(name)) spelled[names.indexOf(name)] = field
  }
  return spelled
}

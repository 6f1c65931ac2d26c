/** An image is what an atomic snapshot of a volume would hold: the completed writes of a simulated disk. */
import type { SimulatedDisk } from './disk.js'
import { StoredFile } from './simulated-files.js'

/** Takes an image, and returns a function that writes it to a disk whose node is down. */
export function takeImage(source: SimulatedDisk): (target?: SimulatedDisk) => void {
  const databases = source.files.map(({ location, view: { keys, values } }) => ({
    location,
    records: new Map(keys.map((key, at) => [key, values[at]!])),
  }))
  const files = [...source.logFiles.stored].map(([id, { bytes }]) => ({ id, bytes: bytes.slice() }))
  return (target = source) => {
    target.wipe()
    for (const { location, records } of databases) target.file(location).rewrite(() => records)
    for (const { id, bytes } of files) {
      const file = new StoredFile(bytes.length)
      file.bytes.set(bytes)
      target.logFiles.addDurable(id, file)
    }
  }
}

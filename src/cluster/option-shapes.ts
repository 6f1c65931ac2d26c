/** The options of administration and recovery. */
import { encryptionKey } from '../backup/option-shapes.js'
import {
  boolean,
  callback,
  internal,
  numbers,
  required,
  runtime,
  shape,
  string,
  waitShape,
} from '../base/options/option-kinds.js'

export const directory = shape({
  location: required(string),
  openDatabase: internal(callback),
  onUpgrade: callback,
  runtime,
})

export const clusterShapes = {
  addGroup: shape({ ...waitShape, requestId: string }),
  checkStop: shape({ ...waitShape, wait: boolean }),
  removeNode: shape({ ...waitShape, force: boolean }),
  check: shape({ ...waitShape, repair: boolean, groups: numbers, onProgress: callback }),
  directory,
  recovery: shape({ ...directory, acceptLostGroups: boolean }),
  survivors: shape({
    ...waitShape,
    onProgress: callback,
    acceptLostGroups: boolean,
    temporaryFolder: string,
    encryptionKey,
  }),
}

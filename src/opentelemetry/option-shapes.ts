/** The options of `enableTracing`. */
import { boolean, shape, tracerProvider } from '../base/options/option-kinds.js'

export const tracingShape = shape({ includeKeys: boolean, tracerProvider })

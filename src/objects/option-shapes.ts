/** The options that give access to S3. */
import { anything, shape, string } from '../base/options/option-kinds.js'

// Secrets are checked where they are used, because the message about a wrong kind repeats the value.
export const s3 = shape({ endpoint: string, region: string, credentials: anything })

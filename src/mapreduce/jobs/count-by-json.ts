/** The built-in job `count-by-json`, which is `count-by` for JSON input. */
import { countBy } from './count-by.js'

export default countBy('count-by-json', 'json')

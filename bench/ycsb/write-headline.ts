/** A step of `npm run docs`: replaces the tables and the chart that come from bench/results. */
import { writeFileSync } from 'node:fs'
import { headlineFiles, projectUrl } from './headline.js'

for (const [path, text] of Object.entries(headlineFiles())) writeFileSync(new URL(path, projectUrl), text)

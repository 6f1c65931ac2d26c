/** Finds and reads the pages of the manual. */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

export const root = fileURLToPath(new URL('../../../..', import.meta.url))
export const read = (path: string): string => readFileSync(join(root, path), 'utf8')

const pagesIn = (directory: string): string[] =>
  readdirSync(join(root, directory), { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.md'))
    .map((name) => `${directory}/${name.replaceAll('\\', '/')}`)

/** The path of every Markdown page, relative to the project's root. */
export const allPages = ['README.md', 'CHANGELOG.md', ...['bench', 'docs', 'examples'].flatMap(pagesIn)]

/** The pages without the API reference, whose examples tsdoc-examples.test.ts takes from the source. */
export const pages = allPages.filter((page) => !page.startsWith('docs/reference/api/'))

/** The handwritten pages for users. */
export const guides = pages.filter((page) => /^docs\/(?!internals|reference)/.test(page))

export const withoutBlocks = (text: string): string => text.replace(/^ *```[\s\S]*?^ *```/gm, '')

export function linkTargets(text: string): string[] {
  return [...withoutBlocks(text).matchAll(/\]\(([^)\s]+)\)/g)].map(([, target]) => target!)
}

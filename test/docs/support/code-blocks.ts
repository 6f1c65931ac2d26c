/** Parses the code blocks of a page. docs/internals/writing-the-manual.md describes the conventions for authors. */
import { expect } from 'chai'

export interface CodeBlock {
  readonly language: string
  /** The line of the opening fence. */
  readonly line: number
  readonly code: string
  /** Set if the first line is a comment with a file name. Such a block is saved, and a later block uses the file. */
  readonly file: string | undefined
  /** The environment that runs the block, such as `docker`, if the page's own shell cannot. */
  readonly needs: string | undefined
  /** The complete standard output, from the `text output` block that follows. */
  output?: string
}

export const isScript = ({ language }: CodeBlock): boolean => language === 'js' || language === 'ts'
export const isProgram = (block: CodeBlock): boolean => isScript(block) || block.language === 'sh'

/** Messages, tables and diagrams, which are not code. */
const illustrations = ['text', 'mermaid']

/** Returns the code blocks of a page. Throws for a block that would escape the tests, such as a `bash` block. */
export function codeBlocksOf(text: string): CodeBlock[] {
  const blocks: CodeBlock[] = []
  for (const { 1: indent, 2: info, 3: body, index } of text.matchAll(/^( *)```(.*)\n([\s\S]*?)^\1```$/gm)) {
    const line = text.slice(0, index).split('\n').length
    const code = body!.replace(new RegExp(`^${indent}`, 'gm'), '')
    const [language, attribute] = info!.split(' ') as [string, string?]
    const previous = blocks.at(-1)
    if (info === 'text output' && previous !== undefined && isProgram(previous) && previous.file === undefined) {
      previous.output = code
      continue
    }
    const needs = /^needs=(\w+)$/.exec(attribute ?? '')?.[1]
    const block = { language, line, code, needs, file: /^(?:\/\/|#) ([\w./-]+\.[a-z]+)\n/.exec(code)?.[1] }
    const isKnown =
      attribute === undefined
        ? isProgram(block) || illustrations.includes(language)
        : needs !== undefined && !isScript(block)
    if (!isKnown) throw new Error(`Line ${line} opens a code block of the unknown kind "${info}"`)
    blocks.push(block)
  }
  return blocks
}

/**
 * Returns a pattern for a block's standard output, after its runs of white space were replaced by single spaces. The
 * output is given either by a `text output` block, or by the comments of lines with `console.log`, in their order.
 * An ellipsis matches any text.
 */
export function outputPattern({ code, output }: CodeBlock): RegExp {
  const toPattern = (text: string): string =>
    text
      .trim()
      .replace(/\s+/g, ' ')
      .replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')
      .replace(/ ?… ?/g, '.*')
  if (output !== undefined) return new RegExp(`^${toPattern(output)}$`)
  const comments = [...code.matchAll(/console\.log\(.*\) +\/\/ (.*)$/gm)].map(([, comment]) => toPattern(comment!))
  // A comment matches whole words, so that "1" does not match "10".
  return new RegExp(comments.map((comment) => `(?<!\\S)${comment}(?!\\S)`).join('.*'))
}

/** Asserts that a block has printed what its page says. */
export function expectOutput(block: CodeBlock, output: string, place: string): void {
  const pattern = outputPattern(block)
  const isMatch = pattern.test(output.trim().replace(/\s+/g, ' '))
  expect(isMatch, `${place} printed\n${output}\nfor ${pattern}`).to.equal(true)
}

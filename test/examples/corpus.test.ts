/**
 * Tests the demo's input: no file is dropped silently, no word is split, and the same files yield the same documents.
 */
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type Corpus, collectDocumentation, collectPaths } from '../../examples/demo/corpus.js'

const maxDocumentBytes = 512 * 1024

describe("the demo's text corpus", () => {
  let directory: string

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-corpus-'))
  })
  afterEach(() => rmSync(directory, { recursive: true, force: true }))

  function write(name: string, content: string | Uint8Array): string {
    const path = join(directory, name)
    mkdirSync(join(path, '..'), { recursive: true })
    writeFileSync(path, content)
    return path
  }

  function joined({ documents }: Corpus): string {
    return Buffer.concat(documents.map(({ value }) => value)).toString()
  }

  it('includes only the Markdown, licences and declarations of installed packages', async () => {
    for (const name of [
      'one/README.md',
      'one/LICENSE',
      'one/index.d.ts',
      '@two/three/licence.txt',
      '@two/three/a.d.mts',
    ])
      write(name, name)
    for (const name of ['one/index.js', 'one/package.json', '.bin/tool.md']) write(name, name)
    const { documents, files, skipped } = await collectDocumentation(directory)
    expect(documents.map(({ key }) => key)).to.deep.equal([
      '@two/three/a.d.mts',
      '@two/three/licence.txt',
      'one/LICENSE',
      'one/README.md',
      'one/index.d.ts',
    ])
    expect([files, skipped]).to.deep.equal([5, []])
  })

  it('splits a large file at line breaks into parts below the limit, and loses no byte', async () => {
    const text = Array.from({ length: 60_000 }, (_, line) => `line number ${line} of many\n`).join('')
    const path = write('large.txt', text)
    const corpus = await collectPaths([path])
    expect(corpus.documents.length).to.equal(Math.ceil(text.length / maxDocumentBytes))
    for (const { value } of corpus.documents) {
      expect(value.length).to.be.at.most(maxDocumentBytes)
      expect(value.at(-1)).to.equal(0x0a)
    }
    expect(joined(corpus)).to.equal(text)
    expect(corpus.splitFiles).to.deep.equal([path])
    expect(new Set(corpus.documents.map(({ key }) => key)).size).to.equal(corpus.documents.length)
  })

  it('splits a single long line at spaces, or at the limit if it has none', async () => {
    const words = 'word '.repeat(300_000)
    const corpus = await collectPaths([write('line.txt', words)])
    for (const { value } of corpus.documents) expect(Buffer.from(value).toString()).to.match(/^(?:word )+$/)
    expect(joined(corpus)).to.equal(words)
    const solid = 'x'.repeat(maxDocumentBytes * 2 + 1)
    expect(joined(await collectPaths([write('solid.txt', solid)]))).to.equal(solid)
  })

  it('names skipped files, includes each file once, and ignores node_modules and hidden paths', async () => {
    const text = write('folder/a.txt', 'some text')
    write('folder/picture', new Uint8Array([137, 80, 0, 1]))
    write('folder/empty', '')
    write('folder/node_modules/b.txt', 'text')
    write('folder/.git/c.txt', 'text')
    symlinkSync(text, join(directory, 'folder/again.txt'))
    const { documents, skipped } = await collectPaths([join(directory, 'folder'), text])
    expect(documents.length).to.equal(1)
    expect(skipped.map((line) => line.replace(`${directory}/`, ''))).to.deep.equal([
      'folder/empty (empty)',
      'folder/picture (not text)',
    ])
  })

  it('fails if it finds no text', async () => {
    let failure: unknown
    await collectPaths([directory]).catch((error: unknown) => {
      failure = error
    })
    expect(String(failure)).to.include('There is no text')
  })
})

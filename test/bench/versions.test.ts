/** Tests that a benchmark prints the versions of what it runs, with scripts and manifests in place of the peers. */
import { execFile } from 'node:child_process'
import { mkdir, mkdtempDisposable, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { promisify } from 'node:util'
import { expect } from 'chai'

const module = new URL('../../bench/versions.js', import.meta.url)

/** Runs `code` in a process that finds an etcd, a Redis and a BullMQ first, and resolves to its output. */
async function outputOf(code: string): Promise<string> {
  await using directory = await mkdtempDisposable(join(tmpdir(), 'quorate-versions-'))
  const { path } = directory
  const outputs = { etcd: 'etcd Version: 3.7.5\nGo Version: go1.27.5', 'redis-server': 'Redis server v=8.8.0 bits=64' }
  for (const [name, output] of Object.entries(outputs))
    await writeFile(join(path, name), `#!/bin/sh\necho '${output}'`, { mode: 0o755 })
  await mkdir(join(path, 'bullmq'))
  await writeFile(join(path, 'bullmq/package.json'), JSON.stringify({ version: '6.9.14', exports: {} }))
  const env = { PATH: path + delimiter + process.env['PATH'], NODE_PATH: path }
  const program = `import { reportNode, usePackages, useProgram, versions } from '${module}'\n${code}`
  return (await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program], { env })).stdout
}

describe('the versions in a benchmark', () => {
  it('are printed once each, and are kept for the saved results', async () => {
    const output = await outputOf(`
      reportNode()
      for (const name of ['etcd', 'redis-server', 'etcd']) useProgram(name)
      usePackages('bullmq')
      console.log(JSON.stringify(versions))`)
    const expected = { 'Node.js': process.versions.node, etcd: '3.7.5', Redis: '8.8.0', bullmq: '6.9.14' }
    const lines = Object.entries(expected).map((pair) => pair.join(' '))
    expect(output).to.equal([...lines, JSON.stringify(expected), ''].join('\n'))
  })

  it('name a peer that is missing', async () => {
    expect(await outputOf(`usePackages('redlock')`).catch(String)).to.match(/Error: The package redlock was not found/)
    expect(await outputOf(`useProgram('mlr', '/dev/null')`).catch(String)).to.match(/Error: mlr was not .* Miller/)
  })
})

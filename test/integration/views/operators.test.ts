/** What operators see of indexes, and how they roll back: the command and the status page, with real processes. */
import { expect } from 'chai'
import { type Node, openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { shell } from '../../command/support.js'
import { httpOf } from '../../status/support/views.js'
import { exitOf, forkChild } from '../../support/child.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { usualThreadMode } from '../../support/thread-mode.js'
import { outcomeOf, storedEntries } from './support.js'

function withNode(
  run: (node: Node, indexes: (words?: string) => ReturnType<typeof shell>, seed: string) => Promise<void>,
) {
  return withTempDirectory(async (location) => {
    const transport = tcp({ listen: '127.0.0.1:0' })
    await using node = await openNode({ location, transport, bootstrap: true, ...usualThreadMode })
    await node.ready()
    const seed = transport.address
    await run(node, (words = '') => shell(location, `quorate indexes ${words} --seeds ${seed}`), seed)
  })
}

describe('indexes for operators', () => {
  it('show the build of a killed process, which then releases the writers by itself', () =>
    withNode(async (node, indexes, seed) => {
      const old = node.kv.view<number>('<b>/').withIndex('old', (value) => value)
      await Promise.all(Array.from({ length: 100 }, (_, at) => old.put(`${at}`, at)))
      expect(await exitOf(forkChild(new URL('builder-process.js', import.meta.url), [seed]))).to.equal('SIGKILL')
      expect(await outcomeOf(old.put('a', 1))).to.equal('INDEX_MISMATCH')
      expect((await httpOf(node, '/')).text)
        .to.match(/<td>new<\/td><td>building: \d+ keys/)
        .and.not.include('<b>/')
      await old.buildIndexes()
      await until(async () => (await httpOf(node, '/')).text.includes('failed: no build is running'))
      await old.put('a', 1)
      const failure = 'a write that does not maintain it has changed the view'
      expect((await indexes()).out).to.equal(
        `<b>/  old (secondary)  ready\n<b>/  new (secondary)  failed: ${failure}\n`,
      )
      expect(JSON.parse((await httpOf(node, '/json')).text).indexBuilds).to.deep.equal([
        { view: '<b>/', name: 'new', isUnique: false, isMulti: false, state: 'failed', visitedKeys: null, failure },
      ])
    }))

  it('let one command roll back all tenants, and touch no other view', () =>
    withNode(async ({ kv }, indexes) => {
      const oldOf = (prefix: string) => kv.view<number>(prefix).withIndex('old', (value) => value)
      const tenants = Array.from({ length: 40 }, (_, at) => `t/{é${at}}/users/`)
      const others = ['t/{é1}/users/\x1b/', 't/{é1}/orders/']
      for (const prefix of [...tenants, ...others]) {
        const view = oldOf(prefix).withUniqueIndex('new', (value) => value)
        await view.buildIndexes()
        if (prefix !== others[0]) await view.put('a', 1)
      }
      expect((await indexes('--json')).out.trim().split('\n')).to.have.length(84)
      expect((await indexes("'t/{é1}'")).out)
        .to.include('users/\\u001b/  new (unique)  ready')
        .and.not.include('é2')
      expect(await indexes('--drop new')).to.include({ code: 2 })
      expect(await indexes('t/ --drop new')).to.include({ code: 1 })
      expect(await indexes("'t/*/users/' --drop new")).to.include({ code: 0 })
      for (const prefix of tenants) {
        await oldOf(prefix).put('a', 2)
        expect(await storedEntries(kv, prefix)).to.have.length(1)
      }
      for (const prefix of others) expect(await outcomeOf(oldOf(prefix).put('a', 2))).to.equal('INDEX_MISMATCH')
    }))
})

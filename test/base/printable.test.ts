/** Tests that the commands which errors advise can be pasted into a shell. */
import { execFileSync } from 'node:child_process'
import { expect } from 'chai'
import { initAdvice } from '../../src/engine/directory/init-file.js'

describe('a path in an advised command', () => {
  for (const path of ['/data/a', '/my dir', "/O'Brien", '/a`echo x`b', '/$HOME;*', '/a\\b'])
    it(`reaches the command unchanged: ${path}`, () => {
      const [, command] = /^run "(.*)" once/.exec(initAdvice(path))!
      const words = execFileSync('sh', ['-c', `printf '%s\\n' ${command}`], { encoding: 'utf8' })
      expect(words).to.equal(`quorate\ninit\n${path}\n`)
    })
})

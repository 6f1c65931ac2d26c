/** Tests the errors of a job on a real Spark whose input is wrong, or whose executors lack something. */
import { writeFile } from 'node:fs/promises'
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { jobModule, withProject } from './support.js'

describe('a job on Spark', () => {
  it('fails if no record has the column', () =>
    withProject({ 'in.jsonl': '{"city":"Oslo"}\n' }, async (project) => {
      const { code, error } = await project.run(['count-by', 'town', 'in.jsonl', ...project.flags()])
      expect(code).to.equal(1)
      expect(error).to.include('No record has the column "town"; the columns are: city')
    }))

  it('fails if a pattern in a URL matches nothing', () =>
    withProject({ 'remote/a.log': 'a' }, async (project) => {
      const { code, error } = await project.run(['sort', 'viewfs://test/remote/*.txt', ...project.flags()])
      expect(code).to.equal(2)
      expect(error).to.include('No file matches /remote/*.txt (while listing viewfs://test/remote/*.txt)')
    }))

  it('fails if an input changes after it was divided', () => {
    const job = jobModule(
      `map({ key }, { params }) { if (key.endsWith('a.txt')) writeFileSync(params, 'replaced'.repeat(9)) }, reduce() {}`,
      "import { writeFileSync } from 'node:fs'",
    )
    return withProject({ 'own.mjs': job, 'remote/a.txt': 'a', 'remote/b.txt.gz': gzipSync('b') }, async (project) => {
      const words = ['--split-bytes', '1', '--params', JSON.stringify(project.path('remote/b.txt.gz'))]
      const { error } = await project.run(['own.mjs', 'viewfs://test/remote', ...words, ...project.flags('local[1]')])
      expect(error).to.include('The input viewfs://test/remote/b.txt.gz changed').and.include('INPUT_CHANGED')
    })
  })

  for (const [hidden, message] of [
    ['in.txt', 'does not have the input'],
    ['.out.*', 'cannot write the output'],
  ] as const)
    it(`fails if an executor ${message}`, () =>
      withProject({ 'in.txt': 'a' }, async (project) => {
        const node = project.path('node')
        const script = `#!/bin/sh\nrm -r '${project.directory}'/${hidden}\nexec '${process.execPath}' "$@"`
        await writeFile(node, script, { mode: 0o755 })
        const flags = [...project.flags(), '--conf', `spark.quorate.node=${node}`]
        const { error } = await project.run(['sort', 'in.txt', '--out', 'out', ...flags])
        expect(error).to.include(message).and.include('a file system that all executors share')
      }))

  it('says what an executor without Node.js needs', () =>
    withProject({ 'in.txt': 'a' }, async (project) => {
      const { error } = await project.run([
        'sort',
        'in.txt',
        ...project.flags(),
        '--conf',
        'spark.quorate.node=nodeless',
      ])
      expect(error).to.match(/^quorate run: The executor on \S+ cannot run nodeless: install Node\.js.*SPARK_FAILED/)
    }))
})

/**
 * Tests the package as a user gets it: packs it, installs it into an empty project, imports every export and runs the
 * README's examples. As with `npm ci`, dependencies come from npm's cache or the configured registry.
 */
import { execFile } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const manifest = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as {
  name: string
  exports: Record<string, string>
  types: string
}

/** The environment without the outer npm's variables for this project, so that the inner npm finds its own project. */
const cleanEnvironment = Object.fromEntries(
  Object.entries(process.env).filter(
    ([name]) => !/^(?:npm_(?:package|lifecycle)_.*|npm_config_local_prefix|INIT_CWD)$/.test(name),
  ),
)

async function run(command: string, args: readonly string[], directory: string): Promise<string> {
  const { stdout } = await promisify(execFile)(command, [...args], {
    cwd: directory,
    env: cleanEnvironment,
    maxBuffer: 1 << 26,
  })
  return stdout
}

/** Returns the path of a development dependency's executable, from the `bin` field of its manifest. */
function programOf(dependency: string, program: string): string {
  const directory = join(root, 'node_modules', dependency)
  const { bin } = JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8')) as {
    bin: string | Record<string, string>
  }
  return join(directory, typeof bin === 'string' ? bin : bin[program]!)
}

describe('package.json', () => {
  it('exports and types only what the build makes', () => {
    const promised = [...Object.values(manifest.exports), manifest.types]
    const typed = Object.values(manifest.exports).filter((path) => path.endsWith('.js'))
    expect(
      [...promised, ...typed.map((path) => path.replace(/\.js$/, '.d.ts'))].filter(
        (path) => !existsSync(join(root, path)),
      ),
    ).to.deep.equal([])
  })
})

describe('the packed package', () => {
  let tempDirectory: string
  let project: string
  let tarball: string

  before(async () => {
    tempDirectory = mkdtempSync(join(tmpdir(), 'quorate-pack-'))
    project = mkdtempSync(join(tempDirectory, 'project-'))
    const packed = JSON.parse(
      await run('npm', ['pack', '--ignore-scripts', '--json', '--pack-destination', tempDirectory], root),
    ) as { filename: string }[]
    tarball = join(tempDirectory, packed[0]!.filename)
    writeFileSync(join(project, 'package.json'), JSON.stringify({ name: 'somebody', private: true }))
    await run('npm', ['install', tarball, '--prefer-offline', '--no-audit', '--no-fund'], project)
  })

  after(() => rmSync(tempDirectory, { recursive: true, force: true }))

  it('brings the command', async () => {
    expect(await run(join(project, 'node_modules', '.bin', manifest.name), ['--help'], project)).to.contain('backup')
  })

  it('lets every export be imported, with names in it', async () => {
    const specifiers = Object.keys(manifest.exports)
      .filter((path) => path !== './package.json')
      .map((path) => path.replace(/^\./, manifest.name))
    writeFileSync(
      join(project, 'imports.mjs'),
      `for (const specifier of ${JSON.stringify(specifiers)}) if (Object.keys(await import(specifier)).length === 0) throw new Error(specifier + ' exports nothing')
       const { default: manifest } = await import('quorate/package.json', { with: { type: 'json' } })
       console.log(manifest.name)`,
    )
    expect(await run(process.execPath, ['--no-warnings', 'imports.mjs'], project)).to.equal('quorate\n')
  })

  it('runs the first example of the README', async () => {
    const code = /```js\n([\s\S]*?)```/.exec(readFileSync(join(root, 'README.md'), 'utf8'))?.[1]
    expect(code, 'a js block in README.md').to.be.a('string')
    expect(code!.trimEnd().split('\n').length).to.be.at.most(15)
    // The example's ports may be in use, so replace them with free ones.
    const ports = [...new Set(code!.match(/\b700\d\b/g))]
    const addresses = await freeAddresses(ports.length)
    const text = ports.reduce(
      (code, port, position) => code.replaceAll(port, addresses[position]!.split(':')[1]!),
      code!,
    )
    writeFileSync(join(project, 'readme.mjs'), text)
    const output = /```text\n([\s\S]*?)```/.exec(readFileSync(join(root, 'README.md'), 'utf8'))?.[1]
    expect(await run(process.execPath, ['readme.mjs'], project)).to.equal(output)
  })

  it('runs the job of the README', async () => {
    // These code blocks start with a comment that names their file.
    const files = [...readFileSync(join(root, 'README.md'), 'utf8').matchAll(/```js\n\/\/ (\S+\.mjs)\n([\s\S]*?)```/g)]
    expect(files.map(([, name]) => name)).to.deep.equal(['word-count.mjs', 'count.mjs'])
    for (const [, name, code] of files) writeFileSync(join(project, name!), code!)
    expect(await run(process.execPath, ['count.mjs'], project)).to.match(/^map 1 1\n[\s\S]*«be» is there 2 times\n$/)
  })

  it('is clean by publint and by attw', async () => {
    await run(process.execPath, [programOf('publint', 'publint'), 'run', tarball, '--strict'], root)
    await run(process.execPath, [programOf('@arethetypeswrong/cli', 'attw'), tarball, '--profile', 'esm-only'], root)
  })
})

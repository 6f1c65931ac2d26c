/**
 * Tests that the tarball installs as the manual and the example's Dockerfile say, with each supported npm, and that its
 * LevelDB runs without the libraries of the compiler that built it.
 */
import { copyFileSync, lstatSync, mkdirSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, dirname, join } from 'node:path'
import { expect } from 'chai'
import { codeBlocksOf } from '../docs/support/code-blocks.js'
import { read } from '../docs/support/pages.js'
import { notRun } from '../support/not-run.js'
import { createProject, installTool, pack, programTimeoutMs, run } from './support/toolchains.js'

const npmVersions = ['11.21.3', '12.2.3']
/** The packages with the libraries that Node.js needs. */
const debianPackages = ['libc6', 'libgcc-s1', 'libstdc++6', 'libatomic1']

const manual = read('docs/start/installation.md')
const [installation, check] = codeBlocksOf(manual)
const dockerCommands = read('examples/service/Dockerfile').match(/(?<=^RUN )(?:npm|node) .*/gm)!
const matchesOf = (text: string, pattern: RegExp): string[] => text.match(pattern) ?? []

describe('the tarball', function () {
  this.timeout(2 * programTimeoutMs)
  let tempDirectory: string
  let tarball: string

  before(async () => {
    tempDirectory = mkdtempSync(join(tmpdir(), 'quorate-installation-'))
    tarball = await pack(tempDirectory)
  })

  after(() => rmSync(tempDirectory, { recursive: true, force: true }))

  /** Runs the manual's last command in a new application. Its `shell` resolves to both outputs of a command. */
  async function install(version: string) {
    const environment = {
      ...(await installTool(`npm@${version}`, join(tempDirectory, `npm-${version}`))),
      npm_config_prefer_offline: 'true',
      npm_config_audit: 'false',
      npm_config_loglevel: 'warn',
      QUORATE_LEVELDB: '',
    }
    const project = createProject(join(tempDirectory, `application-${version}`))
    const shell = (command: string, directory = project) =>
      run(['sh', '-c', `exec 2>&1; ${command}`], directory, environment)
    expect(await shell('npm --version')).to.equal(`${version}\n`)
    copyFileSync(tarball, join(project, basename(tarball)))
    return { project, shell, output: await shell(installation!.code.trim().split('\n').at(-1)!) }
  }

  const applications = new Map<string, ReturnType<typeof install>>()
  const installedWith = (version: string) => applications.getOrInsertComputed(version, install)

  for (const version of npmVersions)
    describe(`with npm ${version}`, () => {
      it('installs and opens a store', async () => {
        const { project } = await installedWith(version)
        const command = [process.execPath, '--input-type=module', '-e', check!.code] as const
        expect(await run(command, project, { QUORATE_LEVELDB: '' })).to.equal('1\n')
      })

      it('warns of exactly the install scripts that the manual explains', async () => {
        const { output } = await installedWith(version)
        const warned = [...output.matchAll(/install-scripts +(\S+)@\S+ \((\w+):/g)]
        const explained = [...manual.matchAll(/^\| `(\S+)` \| `(\w+)` \|/gm)]
        const scriptsOf = (matches: RegExpExecArray[]) => matches.map(([, name, script]) => `${name} ${script}`).sort()
        expect(scriptsOf(warned)).to.deep.equal(scriptsOf(explained))
      })

      it("passes the Dockerfile's commands, whose last one fails if LevelDB does not load", async () => {
        const { project, shell } = await installedWith(version)
        const image = createProject(join(tempDirectory, `image-${version}`))
        for (const name of ['package.json', 'package-lock.json', basename(tarball)])
          copyFileSync(join(project, name), join(image, name))
        for (const command of dockerCommands) await shell(command, image)
        rmSync(join(image, 'node_modules/quorate/dist/native'), { recursive: true })
        expect(await shell(dockerCommands.at(-1)!, image).catch((error) => `Failed: ${error}`)).to.match(
          /^Failed.*NOT_INSTALLED/s,
        )
      })
    })

  describe('on another machine', () => {
    let project: string

    before(async function () {
      if (process.platform !== 'linux') notRun(this, 'they need Linux')
      ;({ project } = await installedWith(npmVersions.at(-1)!))
    })

    it("needs only the C library and Node-API, exports only its entry points, and has no path of its builder's", async () => {
      const binary = join(project, `node_modules/quorate/dist/native/linux-${process.arch}.node`)
      const section = await run(['readelf', '--dynamic', binary], project)
      expect(matchesOf(section, /(?<=\(NEEDED\).*\[)[^\]]+/g))
        .to.include('libc.so.6')
        .and.satisfy((names: string[]) => names.every((name) => /^(?:lib(?:c|m|dl|pthread)\.so|ld-linux)/.test(name)))
      expect(section).not.to.match(/RPATH|RUNPATH/)
      const symbols = await run(['nm', '--dynamic', binary], project)
      expect(matchesOf(symbols, /(?<= U )(?!napi_|node_api_|\S+@GLIBC_)\S+/g)).to.deep.equal([])
      expect(matchesOf(symbols, /(?<=^[\da-f]+ \w )\S+/gm)).to.deep.equal([
        'napi_register_module_v1',
        'node_api_module_get_api_version_v1',
      ])
    })

    it("opens a store with only the libraries of Debian 12's packages", async function () {
      if (!readFileSync('/etc/os-release', 'utf8').includes('Debian GNU/Linux 12')) notRun(this, 'it needs Debian 12')
      // A newer compiler's installation may have replaced the files, or only the links and the loader's cache.
      expect(await run(['dpkg', '--verify', ...debianPackages], project)).not.to.match(/-linux-gnu\/[^/\n]+$/m)
      const libraries = join(tempDirectory, 'debian')
      mkdirSync(libraries)
      for (const path of matchesOf(
        await run(['dpkg', '--listfiles', ...debianPackages], project),
        /.*-gnu\/lib[^/\n]+$/gm,
      ))
        if (lstatSync(path).isFile()) copyFileSync(path, join(libraries, basename(path)))
      await run(['/sbin/ldconfig', '-n', libraries], project)

      const program = `${check!.code}\nconsole.log(process.report.getReport().sharedObjects.join('\\n'))`
      const environment = { LD_LIBRARY_PATH: libraries, QUORATE_LEVELDB: '' }
      const output = await run([process.execPath, '--input-type=module', '-e', program], project, environment)
      expect(output).to.match(/^1\n/)
      expect([...new Set(matchesOf(output, /.*\/lib[^/\n]+\.so.*/g).map(dirname))]).to.deep.equal([libraries])
    })
  })
})

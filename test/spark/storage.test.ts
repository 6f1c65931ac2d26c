/** Runs jobs on Spark from and to real HDFS and S3. It needs `mvn` and `weed` on the PATH. */
import { mkdir, mkdtemp, readdir, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { S3Store } from '../../src/objects/s3.js'
import { credentials, startS3 } from '../support/s3-server.js'
import { fetchLibrary, startHdfs } from './hadoop.js'
import { jobModule, lines, withProject } from './support.js'

const rows = `city,note\n${lines(20_000, (index) => `city ${index % 50},"line\n${index}"`)}`
const files = {
  'in/a ü+%20.csv': rows,
  'in/b.csv.gz': gzipSync(rows),
  'in/c.jsonl': lines(5000, (note) => JSON.stringify({ city: 'Rome', note })),
  'in/empty.csv': '',
  'own.mjs': jobModule(`input: 'auto', map: ({ value }, { emit }) => emit(value.city, value.note),
    reduce(city, notes, { params }) { if (city === params) throw new Error('no luck'); return [...notes].join() }`),
}

async function openHdfs(directory: string) {
  const { url, shell, close } = await startHdfs(directory)
  const uriOf = (path: string) => `file://${encodeURI(path)}`
  await shell('-mkdir', `${url}/test`)
  const upload = (path: string) => shell('-put', uriOf(path), `${url}/test/in`)
  const download = (path: string) => shell('-get', `${url}/test`, uriOf(path))
  return { url: `${url}/test`, properties: [], upload, download, close }
}

async function openS3(directory: string) {
  const library = await fetchLibrary(directory, 'hadoop-aws')
  const { options, close } = await startS3()
  const { signal } = new AbortController()
  const store = new S3Store('s3://backups/test', options)
  // With all of these fixed, S3A asks no other host for credentials or for the region.
  const settings = {
    'aws.credentials.provider': 'org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider',
    'access.key': credentials.accessKeyId,
    'secret.key': credentials.secretAccessKey,
    endpoint: options.endpoint,
    'endpoint.region': options.region,
    'path.style.access': true,
    'buffer.dir': directory,
  }
  const properties = [
    `spark.driver.extraClassPath=${library}`,
    ...Object.entries(settings).map(([name, value]) => `spark.hadoop.fs.s3a.${name}=${value}`),
  ]
  const upload = async (path: string) => {
    for (const name of await readdir(path)) await store.put(`in/${name}`, await readFile(join(path, name)), signal)
  }
  const download = async (path: string, prefix = '') => {
    for (const name of await store.list(prefix, signal)) {
      await mkdir(path, { recursive: true })
      if (name.endsWith('/')) await download(join(path, name), prefix + name)
      else await writeFile(join(path, name), (await store.get(prefix + name, signal))!)
    }
  }
  return { url: 's3a://backups/test', properties, upload, download, close }
}

for (const [name, open] of Object.entries({ HDFS: openHdfs, S3: openS3 }))
  describe(`a job on Spark with ${name}`, function () {
    this.timeout(900_000)
    let directory: string
    let storage: Awaited<ReturnType<typeof open>>
    before(async () => {
      directory = await mkdtemp(join(tmpdir(), 'quorate-hadoop-'))
      storage = await open(directory)
    })
    after(async () => {
      await storage?.close()
      await rm(directory, { recursive: true, force: true })
    })

    it('leaves nothing when it fails, then has the result of a local run, and does not overwrite that', () =>
      withProject(files, async (project) => {
        const { url, properties } = storage
        const sizes = ['--reducers', '3', '--split-bytes', '100000']
        const spark = [...project.flags(), ...properties.flatMap((property) => ['--conf', property])]
        const run = (...words: string[]) =>
          project.run(['own.mjs', `${url}/i*`, '--out', `${url}/out`, '--json', ...sizes, ...spark, ...words], {
            AWS_EC2_METADATA_DISABLED: 'true',
          })
        await storage.upload(project.path('in'))
        expect((await run('--params', '"Rome"')).error).to.include('no luck')
        const ending = await run()
        expect(ending.code, ending.error).to.equal(0)
        expect((await run()).error).to.include('OUTPUT_EXISTS')
        await storage.download(project.path('copy'))
        expect((await readdir(project.path('copy'))).sort()).to.deep.equal(['in', 'out'])
        const expected = await project.result('local', ['own.mjs', 'in', ...sizes])
        expect((await project.resultIn('copy/out', ending.out)).same).to.deep.equal(expected.same)
      }))
  })

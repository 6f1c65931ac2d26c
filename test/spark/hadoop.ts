/** Fetches Hadoop's libraries with Maven, and runs HDFS on loopback. */
import { execFile } from 'node:child_process'
import { readdir, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { findSparkSubmit } from '../../src/spark/driver.js'
import { isRunning, killChild, spawnChild } from '../support/child.js'
import { until } from '../support/conditions.js'
import { freePorts } from '../support/directories.js'
import { sparkEnvironment } from './support.js'

const run = promisify(execFile)
const sparkJars = async () => join(dirname(await findSparkSubmit()), '../jars')

/** Copies a library of Spark's version of Hadoop with its dependencies, and returns their class path. */
export async function fetchLibrary(directory: string, name: string, ...others: string[]): Promise<string> {
  const version = /hadoop-client-api-([\d.]+)\.jar/.exec((await readdir(await sparkJars())).join())![1]
  const toXml = (library: string) =>
    library.replace(/(.*):(.*):(.*)/, '<groupId>$1</groupId><artifactId>$2</artifactId><version>$3</version>')
  const dependencies = [`org.apache.hadoop:${name}:${version}`, ...others].map(
    (each) => `<dependency>${toXml(each)}</dependency>`,
  )
  const project = `<modelVersion>4.0.0</modelVersion>${toXml('test:test:1')}<dependencies>${dependencies.join('')}</dependencies>`
  await writeFile(join(directory, 'pom.xml'), `<project>${project}</project>`)
  await run('mvn', ['-q', '-B', 'dependency:copy-dependencies', `-DoutputDirectory=${name}`], { cwd: directory }).catch(
    (error) => {
      throw new Error(`${error.message}${error.stdout}`)
    },
  )
  return join(directory, name, '*')
}

/** It ends with its standard input. The blocks are small, so that splits cross them. */
const server = `public class Hdfs {
  public static void main(String[] args) throws Exception {
    var settings = new org.apache.hadoop.conf.Configuration();
    settings.set("dfs.namenode.fs-limits.min-block-size", "512");
    new org.apache.hadoop.hdfs.MiniDFSCluster.Builder(settings, new java.io.File("hdfs").getAbsoluteFile())
      .nameNodePort(Integer.parseInt(args[0])).numDataNodes(2).build().waitActive();
    System.out.println("HDFS is ready");
    System.in.read();
    System.exit(0);
  }
}`

export async function startHdfs(directory: string) {
  const library = await fetchLibrary(
    directory,
    'hadoop-client-minicluster',
    'junit:junit:4.13.2',
    'org.mockito:mockito-core:4.11.0',
  )
  const java = ['-cp', `${await sparkJars()}/*:${library}:${directory}`, `-Djava.io.tmpdir=${directory}`]
  const [port] = await freePorts(1)
  await writeFile(join(directory, 'core-site.xml'), '<configuration/>')
  await writeFile(join(directory, 'Hdfs.java'), server)
  const child = spawnChild('java', [...java, 'Hdfs.java', `${port}`], {
    cwd: directory,
    env: sparkEnvironment,
    stdio: 'pipe',
  })
  let log = ''
  for (const stream of [child.stdout!, child.stderr!]) stream.on('data', (data) => (log += data))
  await until(
    () => log.includes('HDFS is ready') || !isRunning(child),
    () => log,
  )
  if (!isRunning(child)) throw new Error(log)
  const shell = (...words: string[]) =>
    run('java', [...java, 'org.apache.hadoop.fs.FsShell', '-Ddfs.blocksize=65536', ...words], { env: sparkEnvironment })
  return { url: `hdfs://127.0.0.1:${port}`, shell, close: () => killChild(child) }
}

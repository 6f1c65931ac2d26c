/** Tests what `quorate run --engine spark` does before Spark runs, and the pieces that need no Spark. */
import { chmod } from 'node:fs/promises'
import { expect } from 'chai'
import { runCommand } from '../../src/command/command.js'
import { commands } from '../../src/command/commands.js'
import { takeSubmitOptions } from '../../src/command/jobs/spark-options.js'
import { toTasks } from '../../src/spark/input.js'
import { jobModule, withProject } from './support.js'

describe('quorate run --engine spark', () => {
  it('refuses what has no meaning on the chosen engine', async () => {
    const wrong = {
      'a --engine flink': 'Expected --engine to be spark, got "flink"',
      'a --master local': '--master needs --engine spark',
      'a --conf a=b': '--conf needs --engine spark',
      's3a://logs/a': 'The input is a URL that starts with s3a://',
      'a --out hdfs:///counts': 'The output is a URL that starts with hdfs://',
      '- --engine spark': 'cannot read standard input',
      'a --engine spark --workers 2': '--workers cannot be combined with --engine spark',
      'a --engine spark --resume r --out o': '--resume cannot be combined',
      'a --engine spark --seeds 127.0.0.1:1': '--seeds cannot be combined',
      '--engine spark --prefix p': '--prefix cannot be combined',
      'a --engine spark -- --deploy-mode cluster': 'The deploy mode must be client',
      'a --engine spark --conf spark.submit.deployMode=cluster': 'The deploy mode must be client',
      'a --engine spark -- --class=Main': '--class cannot be passed',
    }
    for (const [words, message] of Object.entries(wrong)) {
      const errors: string[] = []
      const output = { out: () => {}, error: (line: string) => errors.push(line) }
      expect(await runCommand(commands, ['run', 'sort', ...words.split(' ')], output), words).to.equal(2)
      expect(errors.join(), words).to.include(message)
    }
  })

  it("passes on Spark's options, and keeps a pattern that starts with a dash", () => {
    const options = { engine: 'spark', master: 'yarn', conf: 'a=1\0b=2' }
    expect(takeSubmitOptions(['-x', 'logs', '--queue', 'night'], options)).to.deep.equal({
      jobArguments: ['-x', 'logs'],
      submitOptions: ['--master', 'yarn', '--conf', 'a=1', '--conf', 'b=2', '--queue', 'night'],
    })
  })

  it('says what to install without Spark', () =>
    withProject({ 'in.txt': 'a' }, async (project) => {
      const words = ['sort', 'in.txt', '--engine', 'spark']
      const missing = await project.run(words, { SPARK_HOME: '', PATH: project.directory })
      expect(missing.code).to.equal(1)
      expect(missing.error).to.match(/spark-submit was not found: install Java and .*pyspark.*NOT_INSTALLED/)
      const misplaced = await project.run(words, { SPARK_HOME: project.directory })
      expect(misplaced.error).to.include('which has no bin/spark-submit')
    }))

  it('explains a Spark that cannot start, a job that cannot be bundled, and input that executors cannot read', () => {
    const files = {
      'in.txt': 'a',
      'own.mjs': jobModule("map: () => import('absent'), reduce() {}"),
      'bin/spark-submit': '#!/bin/sh\necho "WARNING: old"; echo "JAVA_HOME is not set" >&2; exit 3',
    }
    return withProject(files, async (project) => {
      await chmod(project.path('bin/spark-submit'), 0o755)
      const errorOf = async (...words: string[]) =>
        (await project.run([...words, '--engine', 'spark'], { SPARK_HOME: project.directory })).error
      expect(await errorOf('own.mjs', 'in.txt')).to.include('cannot be bundled for Spark: own.mjs:3: Could not resolve')
      expect(await errorOf('sort', '/dev/null')).to.include('/dev/null, which is a pipe or a device')
      expect(await errorOf('sort', 'absent.txt')).to.include('The input absent.txt cannot be read')
      expect(await errorOf('sort', 'in.txt', '--separator', ';')).to.match(/`separator` applies only to.* --separator/)
      expect(await project.leftovers()).to.deep.equal([])
      expect(await errorOf('sort', 'in.txt')).to.include('spark-submit ended with exit code 3: JAVA_HOME is not set. ')
    })
  })
})

describe('the tasks of a stage', () => {
  it('use all cores, read about 128 MiB at most, and keep the order of the input', () => {
    const sizesOf = (mebibytes: number[], cores: number) => toTasks(mebibytes, (size) => size * 2 ** 20, cores)
    expect(sizesOf([1, 2, 3, 2], 2)).to.deep.equal([
      [1, 2],
      [3, 2],
    ])
    expect(sizesOf([1, 2], 100)).to.deep.equal([[1], [2]])
    expect(sizesOf(Array(64).fill(8), 2).map(({ length }) => length)).to.deep.equal([16, 16, 16, 16])
    expect(sizesOf([], 2)).to.deep.equal([])
  })
})

/** Tests `quorate run aggregate`, and `count-by` where the command line decides how its input is read. */
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { runCommand } from '../../src/command/command.js'
import { commands } from '../../src/command/commands.js'
import { withTempDirectory } from '../support/directories.js'
import { shell } from './support.js'

describe('quorate run aggregate', () => {
  it('prints CSV or writes it to a directory, and names flags in warnings', () =>
    withTempDirectory(async (directory) => {
      await writeFile(
        join(directory, 'sales.csv'),
        'country,"a,b",amount\nDE,x,0.1\nFR,x,0.25\nDE,x,0.2\nIT,x,0.05\nES,y,7\n',
      )
      const [top, saved, typo] = await Promise.all([
        shell(
          directory,
          `quorate run aggregate sales.csv --by country --by 'a\\,b' --sum amount --count --top 2 --where 'a,b=x' --where 'amount<9'`,
        ),
        shell(directory, `echo '{"n":"3.141"}' >n.log; quorate run aggregate n.log --max n --out out --resume work`),
        shell(directory, `echo '{"level":1}' | quorate map count-by levl -`),
      ])
      expect(top).to.deep.equal({
        code: 0,
        out: 'country,"a,b",sum_amount,count\nDE,x,0.3,2\nFR,x,0.25,1\n',
        error: '',
      })
      expect(saved.out, saved.error).to.include("set --decimal '.', or --decimal ','")
      expect(await readFile(join(directory, 'out/part-00000'), 'utf8')).to.equal('max_n\n3.141\n')
      expect(typo.error).to.match(/^quorate map: No record has the column "levl"; the columns are: level /)
    }))

  it('refuses wrong flags before it reads anything', async () => {
    const wrong = {
      'run aggregate a.csv': 'needs flags',
      'run count-by city a.csv --top 3': '--top applies only to the job aggregate',
      'run own a.csv --seeds 127.0.0.1:1 --decimal ,': '--decimal applies only to the job aggregate',
      'run aggregate a.csv --count --params {}': 'does not take --params',
      'run aggregate a.csv --by a,,b': 'Expected --by to name a column',
      'run aggregate a.csv --order count': '--order ranks the groups for --top',
      'run aggregate a.csv --sum n --top 1 --order n': 'Expected --order to be one of "sum_n"',
      'run aggregate a.csv --where a=1&b=2': 'Expected --where to be one comparison',
      'run aggregate a.csv --where a>1,200': '"1,200" in --where',
      'run aggregate a.csv --decimal ;': 'Expected --decimal',
      'run aggregate a.csv --count --reducers 2': 'name a directory with --out',
      'run sort a.txt --format csv': 'remove --format csv',
      'run sort a.txt --separator ab': 'Expected --separator',
      'map aggregate': 'use quorate run aggregate',
    }
    for (const [words, why] of Object.entries(wrong)) {
      const said: string[] = []
      const output = { out: () => expect.fail(words), error: (line: string) => said.push(line) }
      expect(await runCommand(commands, words.split(' '), output), words).to.equal(2)
      expect(said.join()).to.include(why)
    }
  })
})

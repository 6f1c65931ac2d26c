/**
 * Tests that no child process outlives a program that uses a Workspace, whether it succeeds, fails, gets a signal or is
 * killed.
 */

import { spawn } from 'node:child_process'
import { existsSync, rmSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { until } from '../support/conditions.js'

const program = fileURLToPath(new URL('./workspace-program.js', import.meta.url))

interface Report {
  readonly directory: string
  readonly pids: readonly number[]
}

/**
 * Runs the program until it has printed its children's pids, calls `act` to end it, and resolves when it has exited.
 */
async function runProgram(mode: string, act: (pid: number) => void): Promise<Report & { exitCode: number | null }> {
  const child = spawn(process.execPath, [program, mode], { stdio: ['ignore', 'pipe', 'ignore'] })
  const ended = new Promise<number | null>((resolve) => child.once('close', resolve))
  let report: Report | undefined
  for await (const line of createInterface({ input: child.stdout })) {
    report = JSON.parse(line) as Report
    act(child.pid!)
  }
  const exitCode = await ended
  if (report === undefined) throw new Error('The program printed no report')
  return { ...report, exitCode }
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return true
  } catch {
    return false
  }
}

async function untilGone(pids: readonly number[]): Promise<void> {
  await until(() => !pids.some(isAlive), 'the processes end')
}

describe('the workspace for child processes', () => {
  const cases: [string, string, (pid: number) => void, number | null][] = [
    ['closes', 'close', () => {}, 0],
    ['fails without closing', 'throw', () => {}, 1],
    ['is interrupted by Ctrl-C', 'wait', (pid) => process.kill(pid, 'SIGINT'), 130],
    ['is terminated', 'wait', (pid) => process.kill(pid, 'SIGTERM'), 143],
  ]
  for (const [what, mode, act, expected] of cases) {
    it(`leaves no process or directory when the program ${what}`, async () => {
      const { directory, pids, exitCode } = await runProgram(mode, act)
      expect(exitCode).to.equal(expected)
      expect(pids).to.have.length(2)
      await untilGone(pids)
      expect(existsSync(directory)).to.equal(false)
    })
  }

  it('leaves no process when the program is killed outright', async () => {
    const { pids, directory } = await runProgram('wait', (pid) => process.kill(pid, 'SIGKILL'))
    await untilGone(pids)
    // After SIGKILL, no process is left that could have removed the directory.
    rmSync(directory, { recursive: true, force: true })
  })

  it('relays results, errors and notes', async () => {
    const { exitCode } = await runProgram('commands', () => {})
    expect(exitCode).to.equal(0)
  })
})

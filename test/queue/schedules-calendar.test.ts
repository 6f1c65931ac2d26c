/** Tests which patterns and time zones a schedule accepts, and their occurrences. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../src/index.js'
import { latestOccurrence, loadCalendars } from '../../src/queue/schedules/calendar.js'

async function occurrences(cron: string, timezone: string, after: string, count: number): Promise<string> {
  const next = (await loadCalendars())({ cron, timezone })
  let atMs = Date.parse(after)
  return Array.from({ length: count }, () => {
    atMs = next(atMs)
    return new Date(atMs).toISOString().slice(5, 16)
  }).join(' ')
}

describe('the calendar of a schedule', () => {
  it('refuses every pattern and zone that is invalid or ambiguous, and says why', async () => {
    const calendarOf = await loadCalendars()
    const refused: [cron: string, timezone: string, message: RegExp][] = [
      ['', 'UTC', /`cron`.*five fields/],
      ['* * * *', 'UTC', /five fields/],
      ['0 0 0 1 1 * 2040', 'UTC', /five fields/],
      ['2040-01-01', 'UTC', /five fields/],
      ['2040-01-01T06:00:00', 'UTC', /`runAt`/],
      ['Jan 1 2040 06:00 GMT', 'UTC', /`runAt`/],
      ['0 0 12 ? * 2', 'UTC', /"\?"/],
      ['@reboot', 'UTC', /not one of @yearly/],
      ['@every 5m', 'UTC', /not one of @yearly/],
      ['0 0 1-7 * MON', 'UTC', /both the day and the weekday/],
      ['0 0 30 2 *', 'UTC', /never occurs/],
      ['0 0 31 4 *', 'Europe/Berlin', /never occurs/],
      ['H * * * *', 'UTC', /not a valid pattern/],
      ['60 * * * *', 'UTC', /not a valid pattern.*minute/],
      ['5/10 * * * *', 'UTC', /not a valid pattern/],
      ['*/90 * * * *', 'UTC', /not a valid pattern/],
      ['0 22-2 * * *', 'UTC', /not a valid pattern/],
      [`${'1,'.repeat(500)}1 * * * *`, 'UTC', /more than 1000 characters/],
      ...['', 'local', 'BST', 'EST', '+02:00', 'Europe/Atlantis'].map((zone): [string, string, RegExp] => [
        '@daily',
        zone,
        /`timezone`.*IANA/,
      ]),
    ]
    for (const [cron, timezone, message] of refused)
      expect(() => calendarOf({ cron, timezone })(2e12), `${cron} ${timezone}`).to.throw(InvalidArgumentError, message)
  })

  it('follows the patterns of the manual', async () => {
    const expected = {
      '@daily': '01-02T00:00 01-03T00:00',
      '0 6 * * MON-FRI': '01-01T06:00 01-04T06:00',
      '0 */15 * * * *': '01-01T00:15 01-01T00:30',
      '0 0 L * *': '01-31T00:00 02-28T00:00',
      '0 9 * * MON#1': '01-04T09:00 02-01T09:00',
      '0 0 13 * +FRI': '08-13T00:00 10-13T00:00',
    }
    for (const [cron, times] of Object.entries(expected))
      expect(await occurrences(cron, 'UTC', '2027-01-01T00:00Z', 2), cron).to.equal(times)
  })

  it('has a fixed time of day once when a zone changes its clocks, and keeps the pace of an interval', async () => {
    const berlin = (cron: string, after: string) => occurrences(cron, 'Europe/Berlin', after, 3)
    expect(await berlin('30 2 * * *', '2027-03-27T00:00Z')).to.equal('03-27T01:30 03-28T01:00 03-29T00:30')
    expect(await berlin('30 2 * * *', '2027-10-30T00:00Z')).to.equal('10-30T00:30 10-31T00:30 11-01T01:30')
    expect(await berlin('30 2,14 * * *', '2027-03-28T00:00Z')).to.equal('03-28T01:00 03-28T12:30 03-29T00:30')
    expect(await berlin('30 2,14 * * *', '2027-10-31T00:00Z')).to.equal('10-31T00:30 10-31T13:30 11-01T01:30')
    expect(await berlin('30 * * * *', '2027-03-28T00:00Z')).to.equal('03-28T00:30 03-28T01:30 03-28T02:30')
    expect(await berlin('30 * * * *', '2027-10-31T00:00Z')).to.equal('10-31T00:30 10-31T01:30 10-31T02:30')
  })

  it('finds the same occurrences from any starting point around a change of the clocks', async () => {
    const calendarOf = await loadCalendars()
    const changes = {
      'Europe/Berlin': ['2027-03-28T01:00Z', '2027-10-31T01:00Z'],
      'Australia/Lord_Howe': ['2027-04-03T15:00Z', '2027-10-02T15:30Z'],
      'America/Santiago': ['2027-04-04T03:00Z', '2027-09-05T04:00Z'],
    }
    for (const [timezone, times] of Object.entries(changes))
      for (const changeMs of times.map(Date.parse))
        for (const cron of ['15 2 * * *', '@daily', '15,45 0-3,23 * * *', '*/20 * * * *', '*/20 2 * * *']) {
          const next = calendarOf({ cron, timezone })
          const chain = [next(changeMs - 2 * 86_400_000)]
          while (chain.at(-1)! < changeMs + 7_200_000) chain.push(next(chain.at(-1)!))
          for (let timeMs = changeMs - 5_400_000; timeMs < changeMs + 5_400_000; timeMs += 900_000) {
            const index = chain.findIndex((atMs) => atMs > timeMs)
            const found = [latestOccurrence(next, chain[0]!, timeMs), next(timeMs), next(timeMs + 1)]
            expect(found, `${cron} ${timezone} ${timeMs}`).to.deep.equal([chain[index - 1], chain[index], chain[index]])
          }
        }
  })

  it('finds the latest of 300 million occurrences in a few dozen steps', async () => {
    const next = (await loadCalendars())({ cron: '* * * * * *', timezone: 'UTC' })
    let steps = 0
    const counted = (afterMs: number) => {
      expect(++steps).to.be.below(40)
      return next(afterMs)
    }
    expect(latestOccurrence(counted, 1.7e12, 2e12 + 999)).to.equal(2e12)
  })
})

/**
 * Rewrites dates as people and spreadsheets spell them in ISO 8601.
 *
 * Invariant: a date is rewritten only if it has one meaning. Its year has four digits, and the order of its day and
 * month follows from a leading year, from points, from the name of the month, or from a day above 12.
 */
const months = 'january february march april may june july august september october november december'.split(' ')
const monthDays = [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]

/** What may follow a date: nothing, or a time of day. */
const end = /(?:$|(?:T|,? +)(?=\d))/.source
const weekday = /(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? )?/.source
const spelling = (date: RegExp) => new RegExp(`^${weekday}${date.source}${end}`, 'i')

const spellings = [
  /(?<year>\d{4})([-/.])(?<month>\d\d?)\2(?<day>\d\d?)/,
  /(?<year>(?:19|20)\d\d)(?<month>\d\d)(?<day>\d\d)/,
  /(?<day>\d\d?)\. ?(?<month>\d\d?)\. ?(?<year>\d{4})/,
  /(?<day>\d\d?)(?:st|nd|rd|th|\.)?[-/ ]?(?<month>[a-z]{3,9})[.,]?[-/ ]?(?<year>\d{4})/,
  /(?<month>[a-z]{3,9})\.?[-/ ](?<day>\d\d?)(?:st|nd|rd|th)?,?[-/ ](?<year>\d{4})/,
].map(spelling)
/** The United States write the month first in this spelling, and most other countries the day. */
const eitherOrder = spelling(/(\d\d?)([-/])(\d\d?)\2(\d{4})/)

/** Returns each date that the text can mean, with its time of day: none if it is no date, and two for `05/01/2026`. */
export function datesOf(text: string): string[] {
  for (const pattern of spellings) {
    const found = pattern.exec(text)
    if (found === null) continue
    const { year, month, day } = found.groups!
    return dateOf(year!, month!, day!, text.slice(found[0].length))
  }
  const found = eitherOrder.exec(text)
  if (found === null) return []
  const [date, first = '', , second = '', year = ''] = found
  const time = text.slice(date.length)
  return [...new Set([...dateOf(year, first, second, time), ...dateOf(year, second, first, time)])]
}

/** Returns no date if the calendar lacks it. */
function dateOf(year: string, month: string, day: string, time: string): string[] {
  const number = /\d/.test(month) ? +month : months.findIndex((name) => name.startsWith(month.toLowerCase())) + 1
  const isLeap = +year % 4 === 0 && (+year % 100 !== 0 || +year % 400 === 0)
  const days = number === 2 && isLeap ? 29 : (monthDays[number - 1] ?? 0)
  if (+day < 1 || +day > days) return []
  return [`${year}-${`${number}`.padStart(2, '0')}-${day.padStart(2, '0')}${time && ` ${time}`}`]
}

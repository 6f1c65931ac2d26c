/** Tests how operations listen to their callers' abort signals. */
import { getEventListeners } from 'node:events'
import { expect } from 'chai'
import { listenForAbort } from '../../../src/shard/client/operations.js'

describe('watching a signal', () => {
  it('notifies all operations through one listener, which is removed with the last of them', () => {
    const controller = new AbortController()
    const { signal } = controller
    const told: number[] = []
    const stops = Array.from({ length: 100 }, (_, number) => listenForAbort({ signal }, () => told.push(number))!)
    expect(getEventListeners(signal, 'abort').length).to.equal(1)
    for (const stop of stops) stop()
    expect(getEventListeners(signal, 'abort').length).to.equal(0)
    listenForAbort({ signal }, () => told.push(100))!()
    const kept = [101, 102].map((number) => listenForAbort({ signal }, () => told.push(number))!)
    controller.abort()
    expect(told).to.deep.equal([101, 102])
    for (const stop of kept) stop()
  })

  it('lets an operation unsubscribe during the notification', () => {
    const controller = new AbortController()
    const told: string[] = []
    const stop = listenForAbort({ signal: controller.signal }, () => {
      told.push('first')
      stop()
    })!
    listenForAbort({ signal: controller.signal }, () => told.push('second'))
    controller.abort()
    expect(told).to.deep.equal(['first', 'second'])
  })

  it('accepts an undefined signal', () => {
    expect(listenForAbort({}, () => {})).to.equal(null)
  })
})

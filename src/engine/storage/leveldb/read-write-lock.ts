/**
 * Turns: lets those who read a database and those who write to it take turns: any number of one kind at once, never
 * both kinds.
 *
 * Invariants:
 * 1. While a write is under way no read is, and the other way round.
 * 2. A write begins after all reads that were asked for before it. A read waits for the writes that are under way or
 *    stand first when it is asked for, and for no more: neither kind can keep the other one out.
 */

export type Side = 'read' | 'write'

/** A turn that was asked for: nobody of the other side begins before its end. */
export class Turn {
  readonly side: Side
  /** Resolves when it begins. */
  readonly begun: Promise<void>
  readonly #onEnd: (turn: Turn) => void
  #begin = () => {}
  #hasBegun = false
  #hasEnded = false

  constructor(side: Side, onEnd: (turn: Turn) => void) {
    this.side = side
    this.#onEnd = onEnd
    this.begun = new Promise((resolve) => {
      this.#begin = resolve
    })
  }

  get hasBegun(): boolean {
    return this.#hasBegun
  }

  begin(): void {
    this.#hasBegun = true
    this.#begin()
  }

  /** Ends the turn, or gives it up before it began. */
  end(): void {
    if (this.#hasEnded) return
    this.#hasEnded = true
    this.#onEnd(this)
  }
}

export class Turns {
  /** Whose turn it is, while anybody is active. */
  #side: Side = 'read'
  #active = 0
  /** In the order in which they came. */
  #waiting: Turn[] = []

  take(side: Side): Turn {
    const turn = new Turn(side, (ended) => this.#end(ended))
    if (this.#active === 0 || (this.#side === side && this.#waiting.length === 0)) this.#begin([turn])
    else this.#waiting.push(turn)
    return turn
  }

  #begin(turns: readonly Turn[]): void {
    this.#active += turns.length
    for (const turn of turns) {
      this.#side = turn.side
      turn.begin()
    }
  }

  #end(turn: Turn): void {
    if (turn.hasBegun) this.#active--
    else this.#waiting = this.#waiting.filter((each) => each !== turn)
    if (this.#active > 0) return
    const waiting = this.#waiting
    const firstRead = waiting.findIndex(({ side }) => side === 'read')
    // All reads that wait begin together; of the writes those that no read stands before.
    const [next, later] =
      firstRead === 0
        ? [waiting.filter(({ side }) => side === 'read'), waiting.filter(({ side }) => side === 'write')]
        : [waiting.slice(0, firstRead < 0 ? undefined : firstRead), firstRead < 0 ? [] : waiting.slice(firstRead)]
    this.#waiting = later
    this.#begin(next)
  }
}

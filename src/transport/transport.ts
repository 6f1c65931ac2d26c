/**
 * The Transport interface: all that an adapter has to do. Everything else (request and reply, chunking, lanes,
 * checksums, coalescing of a turn's messages) is the Messenger's, above the adapter. How to write one:
 * docs/writing-a-transport.md.
 */

/** Where a peer can be reached; opaque to the library, meaningful to the adapter (`127.0.0.1:7001`). */
export type Address = string

/** What a client may do that has fewer rights than nodes: it reads and writes keys that begin with `prefix`. */
export interface Rights {
  readonly readOnly: boolean
  /** Empty: all keys. */
  readonly prefix: Uint8Array
}

/** What an adapter knows for certain of who sent a frame. */
export interface Identity {
  /** The id of the only node with data that it may be; undefined: any. */
  readonly nodeId?: string
  /** Undefined: all that nodes have. */
  readonly rights?: Rights
}

/**
 * Called with each frame that arrives. `from` is the sender's address: a frame sent to it reaches that sender. The
 * frame may be a view of a larger buffer; its bytes are the receiver's own, who may write to them: a frame that arrives
 * twice has bytes of its own each time. When the handler throws, the frame was not one of ours: an adapter that has
 * connections closes the one that it came over, and goes on. `identity`: who that is, where the adapter has made sure
 * of it; the same object for all frames of one connection.
 */
export type FrameHandler = (from: Address, frame: Uint8Array, identity?: Identity) => void

/**
 * `connected`: frames now reach the peer. `lost`: what was under way may be gone, and the peer's process may be dead.
 * `refused`: the same, and it will be so until somebody changes a secret or certificate.
 */
export type PeerState = 'connected' | 'lost' | 'refused'
/** `reason`: why a peer was lost, or could not be reached, in a few words for people (`ECONNREFUSED`). */
export type PeerStateHandler = (peer: Address, state: PeerState, reason?: string) => void

/** What an adapter may want to know of the node that opens it. */
export interface TransportUse {
  /** A client has no data: where connections are few, members come first. */
  readonly role: 'member' | 'client'
}

export interface Transport {
  /** This end's address as peers use it. Known once `open` has resolved. */
  readonly address: Address
  /** The largest frame that `send` carries, in bytes; the library never sends a larger one. */
  readonly maxFrameBytes: number
  /**
   * Starts to receive. Rejects when the address cannot be used. May be called again after `close`, and after it has
   * rejected: the end begins anew then, and nothing of its earlier life comes out. An adapter that cannot do that
   * rejects with an error that is not `retryable`.
   */
  open(onFrame: FrameHandler, use?: TransportUse): Promise<void>
  /**
   * Hands a frame over for sending and returns at once; never throws. The frame may be lost, delayed, repeated or
   * reordered, but arrives whole and unchanged or not at all. The adapter owns the frame from now on. Every queue is
   * bounded: what is over is dropped.
   */
  send(to: Address, frame: Uint8Array): void
  /** Stops receiving, lets go of every connection, timer and listener. Frames not yet sent may be lost. Idempotent. */
  close(): Promise<void>
  /**
   * Optional: an adapter with connections tells what it notices of a peer, so that a dead one is known long before a
   * timeout. Only ever a hint: a partition shows nothing, and a peer that is `lost` may be back at once. A failed dial
   * is told as `lost` too. Called once, before `open`; perhaps again before a later `open`, when the last handler
   * counts.
   */
  onPeerState?(handler: PeerStateHandler): void
}

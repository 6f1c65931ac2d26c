/** Tests secrets in the forms in which files hold them, and that earlier releases still get the exact text. */
import { scryptSync } from 'node:crypto'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { connect, createServer } from 'node:tls'
import { expect } from 'chai'
import { useEndpoints } from '../support/endpoints.js'

const secret = 'a secret of two lines,\nas openssl wraps a long one'
const listen = '127.0.0.1:0'

/** How earlier releases use a secret: its exact text gives the only key and the only name. */
function released(text: string) {
  const bytes = scryptSync(text, 'quorate', 38)
  const options = { ciphers: 'ECDHE-PSK-CHACHA20-POLY1305', maxVersion: 'TLSv1.2' } as const
  return { options, psk: bytes.subarray(0, 32), name: bytes.toString('base64url', 32) }
}

describe('tcp: secrets from files', () => {
  const open = useEndpoints()

  it('are the same secret with any line end, byte order mark or surrounding space', async () => {
    const server = await open('a', { listen, secret: `${secret}\n` })
    const crlf = `\uFEFF${secret.replace('\n', '\r\n')}\r\n`
    for (const form of [secret, ` ${secret} \n\n`, crlf, Buffer.from(crlf, 'utf16le').toString()]) {
      const other = await open('b', { listen, secret: form })
      expect([await other.ask(server), await server.ask(other)], JSON.stringify(form)).to.deep.equal(['full', 'full'])
    }
    const stranger = await open('b', { secret: `${secret}x\n` })
    expect(await stranger.ask(server)).to.match(/^UNAUTHENTICATED: .*another secret/)
  })

  it('keep their permissions, also if they differ only in white space', async () => {
    const guest = 'the secret of a guest, of 32 characters'
    const clients = [{ secret: `${guest}\n` }, { secret }]
    const server = await open('a', { listen, secret: `${secret}\n`, clients })
    const ask = async (own: string) => (await open('b', { secret: own })).ask(server)
    expect([await ask(guest), await ask(secret), await ask(`${secret}\n`)]).to.deep.equal([
      'restricted',
      'restricted',
      'full',
    ])
  })

  it('may be listed with and without the line end', async () => {
    const server = await open('a', { listen, secret: [`${secret}\n`, secret] })
    expect(await (await open('b', { secret })).ask(server)).to.equal('full')
  })

  it('may number 16 with a line end each', async () => {
    const clients = Array.from({ length: 15 }, (_, index) => ({ secret: `${secret} ${index}\n` }))
    const server = await open('a', { listen, secret: `${secret}\n`, clients })
    expect(await (await open('b', { secret: `${secret} 14\r\n` })).ask(server)).to.equal('restricted')
  })

  it('with a line end are accepted from an earlier release', async () => {
    const { options, psk, name } = released(`${secret}\n`)
    const server = await open('a', { listen, secret: `${secret}\n` })
    let hint: string | null = null
    const socket = connect({
      ...options,
      host: '127.0.0.1',
      port: Number(server.transport.address.split(':')[1]),
      checkServerIdentity: () => undefined,
      pskCallback: (offered) => {
        hint = offered
        return { psk, identity: name }
      },
    })
    await once(socket, 'secureConnect').finally(() => socket.destroy())
    expect(hint).to.include(name)
  })

  it('with a line end are presented to an earlier release as it knows them', async () => {
    const { options, psk, name } = released(`${secret}\n`)
    let isConnected = false
    const server = createServer(
      { ...options, pskIdentityHint: name, pskCallback: (_socket, presented) => (presented === name ? psk : null) },
      (socket) => {
        isConnected = true
        socket.destroy()
      },
    )
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const client = await open('b', { secret: `${secret}\n` })
    await client.ask(`127.0.0.1:${(server.address() as AddressInfo).port}`)
    server.close()
    expect(isConnected).to.equal(true)
  })
})

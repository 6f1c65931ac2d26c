/** Tests secrets in the forms in which files hold them. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { useEndpoints } from '../support/endpoints.js'

const secret = 'a secret of two lines,\nas openssl wraps a long one'
const listen = '127.0.0.1:0'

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

  it('keep their permissions', async () => {
    const guest = 'the secret of a guest, of 32 characters'
    const server = await open('a', { listen, secret: `${secret}\n`, clients: [{ secret: `${guest}\n` }] })
    const ask = async (own: string) => (await open('b', { secret: own })).ask(server)
    expect([await ask(guest), await ask(secret)]).to.deep.equal(['restricted', 'full'])
  })

  it('are refused if one is listed with and without the line end', () => {
    for (const options of [{ secret: `${secret}\n`, clients: [{ secret }] }, { secret: [`${secret}\n`, secret] }])
      expect(() => tcp(options)).to.throw(InvalidArgumentError, 'appears twice')
  })

  it('may number 16 with a line end each', async () => {
    const clients = Array.from({ length: 15 }, (_, index) => ({ secret: `${secret} ${index}\n` }))
    const server = await open('a', { listen, secret: `${secret}\n`, clients })
    expect(await (await open('b', { secret: `${secret} 14\r\n` })).ask(server)).to.equal('restricted')
  })
})

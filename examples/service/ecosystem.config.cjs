// Start all three nodes at once, because the initial members wait for each other:
//   PM2_CONCURRENT_ACTIONS=3 pm2 start ecosystem.config.cjs
// Each node has its own entry, with its own ports and data directory.
const members = ['a', 'b', 'c'].map((id, index) => ({ id, address: `127.0.0.1:${7001 + index}`, port: 8001 + index }))
const NODES = members.map(({ id, address }) => `${id}=${address}`).join()
// After the first start, enter the id that `quorate status` prints.
const QUORATE_CLUSTER_ID = ''

module.exports = {
  apps: members.map(({ id, address, port }) => ({
    name: `visits-${id}`,
    script: 'server.mjs',
    env: { NODES, QUORATE_CLUSTER_ID, NODE_ID: id, ADDRESS: address, DATA: `./data/${id}`, PORT: port },
    // `pm2 restart visits-a` waits for the old process to exit, and then for the new one to be ready.
    kill_timeout: 60_000,
    wait_ready: true,
    listen_timeout: 60_000,
  })),
}

// pm2 start ecosystem.config.cjs
// The three processes share the HTTP port. Each has its own node id, and so its own node port and data directory.
module.exports = {
  apps: ['a', 'b', 'c'].map((id) => ({
    name: `visits-${id}`,
    script: 'server.mjs',
    exec_mode: 'cluster',
    env: {
      NODE_ENV: 'production',
      QUORATE_ID: id,
      QUORATE_BOOTSTRAP: 'a,b,c',
      // After the first start, enter the id that `quorate status` prints.
      QUORATE_CLUSTER_ID: '',
      // A reload starts the new process first. It waits until the old one has closed the directory.
      QUORATE_DIRECTORY_TIMEOUT_MS: 90_000,
      PORT: 8080,
      DRAIN_MS: 0,
    },
    // The new process cannot listen before that, so PM2 stops the old one after this time.
    listen_timeout: 3000,
    kill_timeout: 60_000,
  })),
}

# The example service, and PM2.

install_programs() { install_application pm2@6; }

start() { PATH=$PWD/node_modules/.bin:$PATH; }

run_block() {
  source "$1"
  visit 127.0.0.1:{8001,8002,8003}
  local states='JSON.parse(fs.readFileSync(0)).map(({ pm2_env }) => `${pm2_env.status} ${pm2_env.restart_time}`).join()'
  expect_equal "$(pm2 jlist | node -p "$states")" 'online 1,online 1,online 1'
}

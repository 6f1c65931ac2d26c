# The example service, and PM2. No request may fail or be lost during a reload.

install_programs() { install_application pm2@6; }

start() { PATH=$PWD/node_modules/.bin:$PATH; }

process_ids() { pm2 jlist | node -p 'JSON.parse(fs.readFileSync(0)).map(({ pid }) => pid).join(" ")'; }

run_block() {
  {
    wait_until curl -fs http://127.0.0.1:8080/quorate/ready
    until [ -e reloaded ]; do visit 127.0.0.1:8080; done
    ((visits > 20))
  } &
  local load=$!
  source "$1"
  local before=$(process_ids)
  pm2 reload all
  wait_until quorate status --seeds 127.0.0.1:7001
  touch reloaded
  wait $load
  expect_all_replaced "$before" "$(process_ids)"
  local states='JSON.parse(fs.readFileSync(0)).map(({ pm2_env }) => `${pm2_env.status} ${pm2_env.restart_time}`).join()'
  expect_equal "$(pm2 jlist | node -p "$states")" 'online 2,online 2,online 2'
}

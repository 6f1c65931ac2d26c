# An empty directory, and the packed package in /path/to.
uses_registry=true

install_programs() { install -D -t /path/to /mnt/shared/quorate-*.tgz; }

start() { cd /tmp; }

run_block() {
  source "$1"
  echo '{"key":"greeting","value":"hello"}' | node_modules/.bin/quorate import - --local ./data
  expect_equal "$(node_modules/.bin/quorate get greeting --local ./data)" hello
}

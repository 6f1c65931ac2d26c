# A project with Vitest, Jest, and the files that docs/start/testing.md saves.

install_programs() { install_application vitest@5.1.2 vite@8.4.6 jest@30.5.2; }

start() {
  export NO_COLOR=1
  awk '/^```/ { file = "" } previous == "```js" && /^\/\/ [^ ]+$/ { file = $2 } file { print >file } { previous = $0 }' \
    /mnt/project/docs/start/testing.md
}

# Jest reports on standard error. The page gives the number of tests that must pass.
run_block() { source "$1" 2>&1; }

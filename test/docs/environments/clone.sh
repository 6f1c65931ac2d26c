# A clone of the last commit, for the commands that build, test and measure quorate.
uses_registry=true

install_programs() { install_from_debian etcd-server; }

start() {
  unset THOROUGH
  git clone -q /mnt/project /path/to/the/clone
  mkdir -p /path/to/your/application
  echo '{}' >/path/to/your/application/package.json
  cd /path/to/the/clone
  # The blocks run the test suites, of which this test is a part. The clone therefore keeps only a few test files.
  git ls-files '*.test.ts' | grep -vE '^test/(lint|base/id-map|docs/(run-)?examples)\.test\.ts$' | xargs rm
  sed -i 's/unused.length > 0/unused.length < 0/' scripts/test.mjs
  sed -i "s|pages.filter(hasProgram)|pages.filter(hasProgram).filter((page) => page === 'docs/coordination/locks.md')|" \
    test/docs/run-examples.test.ts
  npm ci
  npm run format
  echo 'The input of the demo' >PATH
}

run_block() {
  cd /path/to/the/clone
  source "$1"
  if [ "$PWD" = /path/to/your/application ]; then
    node_modules/.bin/quorate --version
    # There would be a warning if the package lacked its build of LevelDB.
    expect_equal "$(node -e "import('quorate').then(({ open }) => open()).then((store) => store.close())" 2>&1)" ''
    rm -r data node_modules package-lock.json
    echo '{}' >package.json
  fi
}

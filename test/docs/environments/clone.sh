# A clone of the last commit, for the commands that build, test and measure quorate.
uses_registry=true

install_programs() {
  install_from_debian etcd-server
  for version in 11 12; do npm install --prefix /opt/npm-$version npm@$version; done
}

start() {
  unset THOROUGH
  git clone -q /mnt/project /path/to/the/clone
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

# Runs the block that installs quorate in an application with each npm, in a clone that has not been built.
run_installation() {
  for version in 11 12; do
    git clean -qdfx --exclude PATH
    (
      PATH=/opt/npm-$version/node_modules/.bin:$PATH
      mkdir -p /path/to/your/application
      echo '{}' >/path/to/your/application/package.json
      source "$1"
      node_modules/.bin/quorate --version
      node -e "import('quorate').then(({ open }) => open()).then((store) => store.close())"
    )
    rm -r /path/to/your/application
  done
}

run_block() {
  cd /path/to/the/clone
  if grep -q /path/to/your/application "$1"; then run_installation "$1"; else source "$1"; fi
}

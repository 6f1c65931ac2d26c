# Loads test/docs/environments/$ENVIRONMENT.sh inside a machine (machine.sh), with the functions that environments share.
# An environment defines three functions, in which any command that fails is a failed test:
#
#   install_programs   installs what it needs, while the package registries can still be reached
#   start              does what the page describes in prose, and starts servers
#   run_block FILE     runs one block as written, and checks its effect

uses_registry=false
export PATH=/opt/conda-forge/bin:$PATH
set -o errtrace
trap 'echo "${BASH_SOURCE[0]}:$LINENO failed: $BASH_COMMAND" >&2' ERR

fail() {
  echo "$*" >&2
  tail -v -n 15 /tmp/*.log >&2 || true
  exit 1
}

expect_equal() { [ "$1" = "$2" ] || fail "Expected \"$2\", but got \"$1\""; }

# Repeats a command until it succeeds, for at most three minutes.
wait_until() {
  local deadline=$((SECONDS + 180))
  until "$@" &>/tmp/wait_until.log; do
    ((SECONDS < deadline)) || fail "Timed out waiting for: $*"
    sleep 0.5
  done
}

# prints PATTERN COMMAND… succeeds if the command's output matches.
prints() { [[ $("${@:2}") =~ $1 ]]; }

install_from_debian() {
  # This policy keeps the packages from starting their servers.
  printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

install_from_conda_forge() { micromamba create -q -y -p /opt/conda-forge -c conda-forge "$@"; }

# Creates /opt/visits with the example service, the packed quorate, and any further npm packages.
install_application() {
  mkdir /opt/visits
  cd /opt/visits
  cp /mnt/shared/quorate-*.tgz .
  echo '{ "private": true }' >package.json
  # With the URLs in the lock file, `npm ci` needs nothing but this cache.
  npm install --no-audit --no-fund --omit-lockfile-registry-resolved=false --cache /opt/npm-cache ./quorate-*.tgz "$@"
  cp node_modules/quorate/examples/service/* .
}

# Counts a visit at each HOST:PORT, and checks that no earlier visit was lost.
visits=0
visit() {
  for server; do expect_equal "$(curl -sS --max-time 60 "http://$server/home")" $((++visits)); done
}

# Checks that two lists of process or container ids have three entries each, and none in common.
expect_all_replaced() { expect_equal "$(printf '%s\n' $1 $2 | sort -u | wc -l)" 6; }

source "/mnt/project/test/docs/environments/$ENVIRONMENT.sh"

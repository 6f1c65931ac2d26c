# The example service, a Docker engine and Docker Compose.
source /mnt/project/test/docs/support/docker.sh

install_programs() {
  install_from_debian docker.io
  # Later versions need a newer engine than Debian has.
  install_from_conda_forge docker-compose=2
  install -D -t /usr/local/lib/docker/cli-plugins /opt/conda-forge/bin/docker-compose
  install_application
}

start() { start_docker; }

containers() { docker ps --quiet --filter health=healthy; }

run_block() {
  local before=$(containers)
  echo '// A new release' >>server.mjs
  source "$1"
  if [ -n "$before" ]; then expect_all_replaced "$before" "$(containers)"; fi
  visit 127.0.0.1:{8081,8082,8083}
}

# Starts a Docker engine inside a machine (machine.sh), for the environments that build the example's Dockerfile.

# The machine reaches no registry, so this creates the Dockerfile's base image from the machine's own Node.js and npm,
# with the npm cache of install_application.
import_base_image() {
  local image=/tmp/base-image
  local programs=$(type -P node sh env mkdir rm chown sleep)
  mkdir -p $image/{usr/bin,etc,home/node,root}
  mkdir -m 1777 $image/tmp
  ln -s usr/bin $image/bin
  cp $programs $image/usr/bin
  cp --parents $(ldd $programs | grep -oP '/\S+(?= \(0x)' | sort -u) $image
  # The loader needs its cache for libraries outside the default directories, such as those of a newer GCC.
  cp /etc/ld.so.cache $image/etc
  cp -r "$(dirname "$(realpath "$(type -P npm)")")/.." $image/usr/npm
  for name in npm npx; do ln -s ../npm/bin/$name-cli.js $image/usr/bin/$name; done
  cp -r /opt/npm-cache $image/root/.npm
  printf '%s\n' root:x:0:0::/root:/bin/sh node:x:1000:1000::/home/node:/bin/sh >$image/etc/passwd
  tar -C $image -c . | docker import --change 'ENV npm_config_offline=true' - "$(sed -n 's/^FROM //p' Dockerfile)"
}

# The arguments go to dockerd.
start_docker() {
  # Debian's client matches its engine.
  hash -p /usr/bin/docker docker
  # Without --dns, containers would get public name servers.
  dockerd --data-root /tmp/docker --dns 127.0.0.1 "$@" &>/tmp/dockerd.log &
  wait_until docker info
  import_base_image
}

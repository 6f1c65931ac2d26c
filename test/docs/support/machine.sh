# Starts a disposable machine for the environment $ENVIRONMENT, with a shell that reads commands from standard input.
# The machine sees the directories $PROJECT and $SHARED as /mnt/project and /mnt/shared. This script calls itself once
# for each stage, because a shell cannot change its own namespaces.
#
# Invariants:
# 1. The machine's files are an overlay of the host's, and all changes stay in memory. Global kernel settings are
#    read-only.
# 2. Its processes end with its shell. Its control groups are below one that has the name of $SHARED, which the caller
#    removes.
# 3. After the installation, it has no route to any other network, unless the environment sets `uses_registry`.
set -e -o pipefail

# Prints the mount point, type and controllers of each hierarchy of control groups.
hierarchies() { findmnt --raw --noheadings --types cgroup,cgroup2 --output TARGET,FSTYPE,FS-OPTIONS; }

enter_control_groups() {
  while read -r target _; do
    parent=$(dirname "$(grep -rlsx --include=cgroup.procs $$ "$target")")
    group=$parent/$(basename "$SHARED")
    mkdir "$group"
    # In version 1, a cpuset accepts no process until it has processors and memory.
    for file in cpuset.cpus cpuset.mems; do
      if [ -e "$group/$file" ]; then cat "$parent/$file" >"$group/$file"; fi
    done
    echo $$ >"$group/cgroup.procs"
  done <<<"$(hierarchies)"
  exec unshare --cgroup --mount --pid --uts --ipc --fork --kill-child bash "$0" enter_overlay
}

enter_overlay() {
  layers=$SHARED/layers
  mount --mkdir -t tmpfs tmpfs "$layers"
  mkdir "$layers"/{upper,work}
  mount --mkdir -t overlay overlay -o "lowerdir=/,upperdir=$layers/upper,workdir=$layers/work" "$layers/root"
  cd "$layers/root"
  for directory in dev dev/shm run tmp; do mount --mkdir -t tmpfs tmpfs $directory; done
  chmod 755 dev run
  cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev
  mount --mkdir -t devpts devpts -o newinstance,ptmxmode=666 dev/pts
  ln -s pts/ptmx dev/ptmx
  cp --remove-destination /etc/{hosts,resolv.conf} etc
  mount --mkdir --bind -o ro "$PROJECT" mnt/project
  mount --mkdir --bind -o ro "$SHARED" mnt/shared
  mount -t proc proc proc
  mount --bind -o ro proc/sys proc/sys
  mount --bind -o ro /sys sys
  hierarchies >run/hierarchies
  mkdir mnt/host
  pivot_root . mnt/host
  umount --lazy /mnt/host
  cd /

  unset TMPDIR
  source /mnt/project/test/docs/support/environment.sh
  install_programs </dev/null >&2
  if $uses_registry; then exec bash -e -o pipefail; fi
  exec env -i PATH="$PATH" HOME="$HOME" LANG=C.UTF-8 ENVIRONMENT="$ENVIRONMENT" \
    unshare --net bash /mnt/project/test/docs/support/machine.sh configure_network
}

configure_network() {
  ip link set lo up
  hostname machine
  echo '127.0.0.1 localhost machine' >/etc/hosts
  echo 'nameserver 127.0.0.1' >/etc/resolv.conf
  # Container engines need the devices and settings of the new network, and the control groups.
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,rw /proc/sys/net
  mount -t sysfs sysfs /sys
  mount --bind /sys/devices/virtual/net /sys/devices/virtual/net
  mount -o remount,bind,ro /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while read -r target type options; do mount --mkdir -t "$type" "$type" -o "$options" "$target"; done </run/hierarchies
  export npm_config_offline=true
  exec bash -e -o pipefail
}

"${1:-enter_control_groups}"

#!/bin/sh
# Boots a test machine into systemd: boot.sh NAME DISK USR
# machines.py runs this script as PID 1 of new namespaces.
#
#   1. Mount DISK as the root, with the shared /usr read-only. /usr/local is stored in /opt/local.
#   2. Create a private /dev, /run and cgroup hierarchy.
#   3. Fake the global sysctls that the kubelet expects, so that the host's settings do not change.
#   4. Wait for the host to attach the network interface.
set -eu
name=$1
root=$2
usr=$3
hostname "$name"
mount --make-rprivate /
mount --bind "$root" "$root"
mount --bind "$usr" "$root/usr"
mount -o remount,bind,ro "$root/usr"
mount --bind "$root/opt/local" "$root/usr/local"
mount -t proc proc "$root/proc"
mount -t sysfs -o ro sysfs "$root/sys"

mount -t tmpfs -o mode=755 dev "$root/dev"
for device in null:3 zero:5 full:7 random:8 urandom:9; do
  mknod -m 666 "$root/dev/${device%:*}" c 1 "${device#*:}"
done
mknod -m 666 "$root/dev/tty" c 5 0
mkdir "$root/dev/pts" "$root/dev/shm" "$root/dev/mqueue"
mount -t devpts -o newinstance,ptmxmode=0666,mode=620,gid=5 devpts "$root/dev/pts"
mount -t tmpfs -o mode=1777 shm "$root/dev/shm"
mount -t mqueue mqueue "$root/dev/mqueue"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
for stream in stdin:0 stdout:1 stderr:2; do ln -s "fd/${stream#*:}" "$root/dev/${stream%:*}"; done
: > "$root/dev/console"
: > "$root/dev/kmsg" # Hide the host's kernel log.
mount -t tmpfs -o mode=755 run "$root/run"

# In the machine's cgroup namespace, these mounts show only the machine's own cgroup.
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
  mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
else
  mount -t tmpfs -o mode=755 cgroup "$root/sys/fs/cgroup"
  for hierarchy in /sys/fs/cgroup/*/; do
    kind=$(basename "$hierarchy")
    mkdir "$root/sys/fs/cgroup/$kind"
    case $kind in
      unified) mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup/$kind" ;;
      systemd) mount -t cgroup -o none,name=systemd cgroup "$root/sys/fs/cgroup/$kind" ;;
      *) mount -t cgroup -o "$kind" cgroup "$root/sys/fs/cgroup/$kind" ;;
    esac
  done
fi

mount --bind "$root/proc/sys" "$root/proc/sys"
mount --bind "$root/proc/sys/net" "$root/proc/sys/net"
mkdir "$root/run/sysctl"
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=$root/run/sysctl/$(echo "${setting%=*}" | tr / .)
  echo "${setting#*=}" > "$file"
  mount --bind "$file" "$root/proc/sys/${setting%=*}"
done
mount -o remount,bind,ro "$root/proc/sys"

until [ -e "$root/sys/class/net/eth0" ]; do sleep 0.05; done

mkdir -p "$root/.old"
cd "$root"
pivot_root . .old
umount -l /.old
mount --make-rshared /
exec env -i container=docker PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
  /lib/systemd/systemd --log-target=journal-or-kmsg --show-status=false

#!/bin/sh
# init.sh DIRECTORY TREE PACKAGES DROPPED_CAPS: PID 1 of a test host, started by hosts.py in new namespaces. Mounts an
# overlay on the shared tree as the root file system, drops the given capabilities, and executes systemd.
set -eu
directory=$1
tree=$2
packages=$3
dropped_caps=$4
root=$directory/root

mount --make-rprivate /
mount -t overlay overlay -o "lowerdir=$tree,upperdir=$directory/upper,workdir=$directory/work" "$root"
mount --bind "$packages" "$root/srv/packages"
mount -o remount,bind,ro "$root/srv/packages"

# The kernel is shared, so only the sysctls of the host's own network namespace are writable.
mount -t proc -o nosuid,nodev,noexec proc "$root/proc"
mount --bind "$root/proc/sys" "$root/proc/sys"
mount --bind "$root/proc/sys/net" "$root/proc/sys/net"
mount -o remount,bind,ro "$root/proc/sys"
mount -o remount,bind,rw "$root/proc/sys/net"
mount -t sysfs -o ro,nosuid,nodev,noexec sysfs "$root/sys"
mount -t cgroup2 -o nosuid,nodev,noexec cgroup2 "$root/sys/fs/cgroup"

mount -t tmpfs -o mode=755,nosuid,size=1m tmpfs "$root/dev"
for device in null zero full random urandom tty; do
    : >"$root/dev/$device"
    mount --bind "/dev/$device" "$root/dev/$device"
done
mkdir "$root/dev/pts" "$root/dev/shm"
mount -t devpts -o newinstance,ptmxmode=0666,mode=620,gid=5 devpts "$root/dev/pts"
mount -t tmpfs -o mode=1777,size=64m tmpfs "$root/dev/shm"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
ln -s fd/0 "$root/dev/stdin"
ln -s fd/1 "$root/dev/stdout"
ln -s fd/2 "$root/dev/stderr"
mount -t tmpfs -o mode=755,size=64m tmpfs "$root/run"

# Ansible and the journal recognize a reboot by this ID.
cat /proc/sys/kernel/random/uuid >"$root/run/boot_id"
mount --bind "$root/run/boot_id" "$root/proc/sys/kernel/random/boot_id"

cd "$root"
mkdir -p .before
pivot_root . .before
exec env -i container=keyway PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    chroot . /bin/sh -c "umount -l /.before; exec setpriv --bounding-set=$dropped_caps --inh-caps=$dropped_caps /lib/systemd/systemd"

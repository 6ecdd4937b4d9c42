#!/bin/sh
#
# init.sh FOLDER TREE PACKAGES KEPT: the first process of a host (hosts.py), in namespaces of its own. Puts its disk
# together, an overlay over the shared tree, and becomes its systemd without the rights in KEPT.
set -eu
folder=$1
tree=$2
packages=$3
kept=$4
root=$folder/root

mount --make-rprivate /
mount -t overlay overlay -o "lowerdir=$tree,upperdir=$folder/upper,workdir=$folder/work" "$root"
mount --bind "$packages" "$root/srv/packages"
mount -o remount,bind,ro "$root/srv/packages"

# The kernel's settings are those of the machine: a host may write its own network's only.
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

cd "$root"
mkdir -p .before
pivot_root . .before
exec env -i container=keyway PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    chroot . /bin/sh -c "umount -l /.before; exec setpriv --bounding-set=$kept --inh-caps=$kept /lib/systemd/systemd"

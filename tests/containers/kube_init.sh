#!/bin/bash
#
# The first process of the Kubernetes node that kube.py creates. It runs in new namespaces, in the node's state directory.
#
#   kube_init.sh NODE_ADDRESS/PREFIX DAEMON_COMMAND...
set -euo pipefail

mount -t proc proc /proc
mount -t sysfs sysfs /sys
hostname node

# In the new cgroup namespace, each hierarchy starts at the node's own group.
mount -t tmpfs tmpfs /sys/fs/cgroup
while IFS=: read -r _ hierarchy _; do
    [ -n "$hierarchy" ] || continue
    options=$hierarchy
    [[ $hierarchy != name=* ]] || options+=,none
    mount --mkdir -t cgroup -o "$options" cgroup "/sys/fs/cgroup/${hierarchy#name=}"
done </proc/self/cgroup

# The kubelet changes kernel settings that have no namespace, such as kernel.panic. Give it copies of them.
for directory in kernel vm; do
    mkdir -p "settings/$directory/"{keys,random}
    for name in osrelease pid_max threads-max cap_last_cap ngroups_max random/boot_id panic panic_on_oops keys/root_max{keys,bytes} \
        overcommit_memory panic_on_oom; do
        [ ! -e "/proc/sys/$directory/$name" ] || cat "/proc/sys/$directory/$name" >"settings/$directory/$name"
    done
    mount --bind "settings/$directory" "/proc/sys/$directory"
done

# The daemons write to these directories, which hide the host's.
mount -t tmpfs tmpfs /run
mkdir -p logs lib
mount --bind logs /var/log
mkdir lib/{upper,work}
mount -t overlay -o "lowerdir=/var/lib,upperdir=$PWD/lib/upper,workdir=$PWD/lib/work" overlay /var/lib
mount --mkdir -t tmpfs tmpfs /var/lib/kubelet
mount --make-rshared /

# The node has no link to the host.
ip -batch - <<COMMANDS
link set lo up
link add pods up type bridge
address add $1 dev pods
route add default dev pods
COMMANDS
echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/bridge/bridge-nf-call-iptables >/dev/null

for command in "${@:2}"; do
    name=${command%% *}
    $command >"logs/$name.log" 2>&1 &
    if [ "$name" = kube-apiserver ]; then
        until kubectl get --raw /readyz; do kill -0 $! && sleep 1 || exit; done
    fi
done
wait

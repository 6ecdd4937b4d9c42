#!/usr/bin/env bash
#
# Prepares a run of `./dev gate`: installs what the stages need, and builds the packages that they share. Tests skip
# themselves on a host that cannot run them. That must not count as a pass, so this script fails on such a host.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=tools/packages.sh
. tools/packages.sh
# shellcheck source=tests/tools/servers.sh
. tests/tools/servers.sh

if [ "$(id -u)" -ne 0 ] || ! unshare --net --mount --cgroup true 2>/dev/null; then
    packages_die "the gate needs root and permission to create namespaces, for its network partitions and test hosts."
fi
packages_ensure containers
server_path redis-8.8 >/dev/null
server_path valkey-9.1 >/dev/null
tests/containers/podman.py version >/dev/null
./dev test packaged build >/dev/null

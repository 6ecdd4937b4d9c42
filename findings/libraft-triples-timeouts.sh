#!/usr/bin/env bash
# libraft turns a 150 ms election timeout into 450 ms.
#
# Versions: libraft 0.22.1 from Debian backports.
# Expected: raft_set_election_timeout(150) sets 150 ms, the lowest value suggested by the Raft paper.
# Observed: If the heartbeat timeout is 15 ms, both values are tripled, to 450 and 45. With 149 or 14, they are
#           unchanged. The special case exists for dqlite's tests.
# Impact:   With these common values, elections take three times as long as calculated.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show libuv1-dev >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download libuv1{,-dev} liblz4-1

# Backports are not enabled by default, so use a private source list with this host's mirror.
# shellcheck disable=SC2016  # apt's own placeholder
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Codename: bookworm' | head -n 1)
mkdir -p apt/lists/partial apt/cache/archives/partial
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bookworm-backports main" >apt/sources
backports() {
    apt-get -qq -o APT::Sandbox::User=root -o Dir::Etc::SourceList="$dir/apt/sources" -o Dir::Etc::SourceParts=/dev/null \
        -o Dir::State::Lists="$dir/apt/lists" -o Dir::Cache="$dir/apt/cache" "$@"
}
backports update
backports download libraft{0,-dev}=0.22.1*
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"

cat >program.c <<'C'
#include <raft.h>
#include <raft/uv.h>
#include <stdio.h>

static struct raft raft;

static void show(unsigned heartbeat, unsigned election) {
    raft_set_heartbeat_timeout(&raft, heartbeat);
    raft_set_election_timeout(&raft, election);
    printf("%u and %u: %u and %u\n", heartbeat, election, raft.heartbeat_timeout, raft.election_timeout);
}

int main(void) {
    static struct uv_loop_s loop;
    static struct raft_uv_transport transport = {.version = 1};
    static struct raft_io io;
    static struct raft_fsm fsm = {.version = 1};

    uv_loop_init(&loop);
    if (raft_uv_tcp_init(&transport, &loop) || raft_uv_init(&io, &loop, ".", &transport) ||
        raft_init(&raft, &io, &fsm, 1, "127.0.0.1:1"))
        return 2;
    show(15, 149);
    show(15, 150);
    show(14, 150);
    return 0;
}
C
cc -I usr/include program.c -o program -L "$libs" -lraft -luv
./program | tee seen
[ "$(cat seen)" = '15 and 149: 15 and 149
15 and 150: 45 and 450
14 and 150: 14 and 150' ]

#!/usr/bin/env bash
#
# check.sh NAME: runs one static check for ctest. Exits with status 77 (skipped) if the check's tool is not installed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=tests/tools/build.sh
. tests/tools/build.sh

require() {
    command -v "$1" >/dev/null && return
    echo "Skipped: $1 is not installed."
    exit 77
}

case $1 in
    layering) tests/tools/check_includes.sh ;;
    structure) tests/tools/check_structure.py ;;
    docs) tests/tools/check_pages.py ;;
    format)
        require "$clang_format"
        ./dev fmt --check
        ;;
    lua)
        require luacheck
        # The files are loaded as one chunk and share the locals of base.lua.
        cat lua/library/*.lua | luacheck --std lua51 --globals redis --max-line-length 150 -
        for script in dbsize flushdb keys randomkey scan; do
            cat lua/scripts/database/slot.lua lua/scripts/events.lua "lua/scripts/database/$script.lua" |
                luacheck - --std lua51 --read-globals redis KEYS ARGV --max-line-length 150 --ignore 211
        done
        for script in copy_step flush_shard; do
            cat lua/scripts/events.lua "lua/scripts/database/$script.lua" |
                luacheck - --std lua51 --read-globals redis KEYS ARGV last own exact others mine --max-line-length 150
        done
        luacheck lua/scripts/database/{copy,info}.lua --std lua51 --read-globals redis KEYS ARGV last owner size --max-line-length 150
        luacheck lua/scripts/node_guard.lua lua/scripts/seed.lua --std lua51 --max-line-length 150 --ignore 211/server --read-globals redis ARGV
        # The transaction scripts use different parts of the files that they include.
        for script in control batch hops; do
            cmake -DIN="lua/scripts/txn/$script.lua" -DOUT="build/lint/$script.lua" -P cmake/assemble_lua.cmake
            luacheck "build/lint/$script.lua" --std lua51 --max-line-length 150 --ignore 211 231 43. --globals EMBEDDED \
                --read-globals redis KEYS ARGV bit cmsgpack struct SLOT_TAGS DATABASE_PREFIXES
        done
        # The sections for different kinds of databases define the same names.
        cmake -DIN=lua/scripts/keyspace/preamble.lua -DOUT=build/lint/line.lua -P cmake/assemble_lua.cmake
        luacheck build/lint/line.lua --std lua51 --max-line-length 150 --ignore 211 311 411 431 '113/PROXY_.*' \
            --globals KEYS ARGV --read-globals redis
        ;;
    shell)
        require shellcheck
        shellcheck -x dev .ci/run tests/run tests/servers/run tests/tools/*.sh
        ;;
    ansible)
        require ansible-lint
        ansible-lint --offline --nocolor ansible
        ;;
    *)
        echo "check.sh: unknown check '$1'" >&2
        exit 2
        ;;
esac

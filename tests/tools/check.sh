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
    docs) tests/tools/check_pages.py ;;
    format)
        require "$clang_format"
        ./dev fmt --check
        ;;
    lua)
        require luacheck
        # The files are loaded as one chunk and share the locals of base.lua.
        cat lua/library/*.lua | luacheck --std lua51 --globals redis --max-line-length 150 -
        # The same goes for each script in cluster/txn/scripts.c. They use different parts of the shared files.
        for files in 'locks control' 'locks ../resp3 frames batch' \
            'locks direct ../resp3 frames journal keyspecs emulation sandbox hops'; do
            for file in $files; do cat "lua/scripts/txn/$file.lua"; done |
                luacheck - --std lua51 --max-line-length 150 --ignore 211 231 --globals EMBEDDED --read-globals redis KEYS ARGV bit \
                    cmsgpack struct __redis__err__handler SLOT_TAGS DATABASE_PREFIXES
        done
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

#!/usr/bin/env bash
#
# check.sh NAME: runs one static check. Exits with status 77 (skipped) if the check's tool is not installed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=tools/build.sh
. tools/build.sh
# shellcheck source=tests/tools/servers.sh
. tests/tools/servers.sh

require() {
    command -v "$1" >/dev/null && return
    echo "Skipped: $1 is not installed."
    exit 77
}

# on_new_files LANGUAGE COMMAND...: runs the command on the files in that language that are new after 0.2.0.
on_new_files() {
    tests/lint/new_files.py "$1" | xargs -r -d '\n' "${@:2}"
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
        # Checks each script as assembled from its parts. The first command fails if no script uses some file.
        assembled=$(mktemp -d)
        trap 'rm -rf "$assembled"' EXIT
        cmake -DLINT_DIR="$assembled" -P cmake/lua.cmake
        luacheck "$assembled" cluster/nodes/*.lua --quiet --std lua51 --max-line-length 150 \
            --ignore '113/PROXY_.*' --read-globals redis KEYS ARGV bit cmsgpack gcinfo struct
        ;;
    shell)
        require shellcheck
        shellcheck -x dev .ci/run tests/run tools/*.sh tests/{containers,gate,models,tools}/*.sh deploy/*.sh deploy/helm/keyway/scripts/*.sh
        ;;
    ansible)
        linter=$(server_path ansible-lint-26.3) || exit $(($? == 1 ? 77 : 1))
        # It must run the ansible-core that was installed with it.
        PATH=${linter%/*}:$PATH ansible-lint --offline --nocolor --project-dir . \
            --config-file tests/lint/ansible-lint.yml --ignore-file tests/lint/ansible-lint-ignore.txt ansible
        ;;
    ruff)
        linter=$(server_path ruff-0.16) || exit $(($? == 1 ? 77 : 1))
        on_new_files python "$linter" check --no-cache --config tests/lint/ruff.toml --output-format concise
        ;;
    mypy)
        require mypy
        cache=$(mktemp -d)
        trap 'rm -rf "$cache"' EXIT
        # One run for each file, because two programs may have the same name.
        tests/lint/new_files.py python | sed '/^tests\//d' |
            xargs -r -d '\n' -n 1 mypy --config-file tests/lint/mypy.ini --cache-dir "$cache"
        ;;
    eslint)
        require npm
        linter=$(eslint_path)
        on_new_files javascript "$linter" --config tests/lint/eslint.config.js --max-warnings 0
        ;;
    *)
        echo "check.sh: unknown check '$1'" >&2
        exit 2
        ;;
esac

"""Tests packages.sh and servers.sh against fake system tools. Nothing outside the temporary directory changes."""

import pathlib
import shutil
import subprocess

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]
REAL_TOOLS = "awk bash cat chmod dirname env flock fold grep mkdir mv rm sed sh sort tail tee touch".split()

# The package lists are empty until `apt-get update` has run.
APT_GET = r"""
case "$*" in
    update) event update; touch "$HOME/lists" ;;
    *--no-release-info*) echo 'bookworm|main'; [ ! -e "$HOME/backports.sources" ] || echo 'bookworm-backports|main' ;;
    indextargets*) event read; [ ! -e "$HOME/lists" ] || echo "http://mirror.example/debian/|$HOME/sources.list:1" ;;
    install*) event "$*"; [ -z "$FAIL_INSTALL" ] && printf '%s\n' "$@" >>"$HOME/installed" ;;
esac
"""
APT_CACHE = r"""
event read
[ -e "$HOME/lists" ] || exit 0
shift
for package; do
    echo "$package:"
    case " $UNAVAILABLE " in *" $package "*) echo '  Candidate: (none)' ;; *) echo '  Candidate: 1:14.0' ;; esac
done
"""
DPKG_QUERY = r"""
format=$2
shift 2
for package; do
    grep -qsx -- "$package" "$HOME/installed" || continue
    case $format in *Package*) printf '%s ' "$package" ;; esac
    echo 'installed 1:14.0'
done
"""
# Arguments: create -y -q -p DIR ...
MICROMAMBA = r"""
event "micromamba $*"
mkdir -p "$5/bin"
printf '#!/bin/sh\necho "Valkey server v=9.1.0 sha=0"\n' >"$5/bin/valkey-server"
chmod +x "$5/bin/valkey-server"
[ -z "$FAIL_INSTALL" ]
"""


class System:
    """A fake system whose PATH has only basic tools. Messages and calls to fake tools go to one ordered log."""

    def __init__(self, home):
        self.home = home
        self.log = []
        (home / "bin").mkdir()
        for name in REAL_TOOLS:
            (home / "bin" / name).symlink_to(shutil.which(name))
        self.add_tool("gcc", "echo 'x86_64-linux-gnu-gcc (GCC) 16.1.0'")
        self.add_tool("cmake", "echo 'cmake version 4.4.0'")

    def add_tool(self, name, body=""):
        path = self.home / "bin" / name
        path.write_text(f'#!/bin/sh\nevent() {{ echo "+ $*" >>"$HOME/log"; }}\n{body}\n')
        path.chmod(0o755)
        return path

    def add_apt(self, codename, uid=0):
        (self.home / "os-release").write_text(f"VERSION_CODENAME={codename}\n")
        (self.home / "sources.list").write_text("deb [signed-by=/keys/mirror.gpg] http://mirror.example/debian bookworm main\n")
        self.add_tool("apt-get", APT_GET)
        self.add_tool("apt-cache", APT_CACHE)
        self.add_tool("dpkg-query", DPKG_QUERY)
        self.add_tool("dpkg", '[ "$2" != 0 ]')  # Every existing version is recent enough.
        self.add_tool("id", f"echo {uid}")

    def run(self, command, **variables):
        script = f"""
            set -euo pipefail
            exec 2>>"$HOME/log"
            . "{ROOT}/tools/packages.sh"
            . "{ROOT}/tests/tools/servers.sh"
            packages_os_release=$HOME/os-release
            packages_backports_file=$HOME/backports.sources
            packages_policy_file=$HOME/policy-rc.d
            servers_dir=$HOME/servers
            {command}
        """
        (self.home / "log").write_text("")
        env = {"PATH": f"{self.home}/bin", "HOME": str(self.home), **variables}
        result = subprocess.run(["bash", "-c", script], env=env, cwd=self.home, capture_output=True, text=True, check=False)
        self.log = (self.home / "log").read_text().splitlines()
        return result

    @property
    def events(self):
        return [line[2:] for line in self.log if line.startswith("+ ")]

    @property
    def text(self):
        return "\n".join(self.log)


@pytest.fixture
def system(tmp_path):
    return System(tmp_path)


def test_bookworm_with_empty_lists(system):
    system.add_apt("bookworm")
    assert system.run("packages_ensure run").returncode == 0, system.text
    assert system.events[:3] == ["update", "read", "update"]
    assert system.events[-1].endswith("-t bookworm-backports libraft-dev")
    source = (system.home / "backports.sources").read_text()
    assert "URIs: http://mirror.example/debian/\n" in source and "Signed-By: /keys/mirror.gpg\n" in source


def test_notice_precedes_all_changes(system):
    system.add_apt("bookworm", uid=1000)
    system.add_tool("sudo", 'event sudo; exec "$@"')
    assert system.run("packages_ensure run").returncode == 0, system.text
    assert system.events[:2] == ["sudo", "update"]
    notice = system.text.partition("+ sudo")[0]
    for text in ("libuv1-dev", "libraft-dev", "redis-server", "bookworm-backports", str(system.home / "backports.sources")):
        assert text in notice


def test_existing_backports_source_is_kept(system):
    system.add_apt("bookworm")
    (system.home / "backports.sources").write_text("existing")
    assert system.run("packages_ensure run").returncode == 0, system.text
    assert "Adding" not in system.text
    assert (system.home / "backports.sources").read_text() == "existing"


@pytest.mark.parametrize("codename", ["trixie", "noble"])
def test_other_releases_need_no_backports(system, codename):
    system.add_apt(codename)
    assert system.run("packages_ensure lint format").returncode == 0, system.text
    assert system.events[0] == "update"
    assert "backports" not in system.text
    assert {"clang-format", "clang-22", "clang-tidy-22", "libclang-rt-22-dev", "libraft-dev"} <= set(system.events[-1].split())


def test_old_or_missing_toolchain_is_reported_before_any_change(system):
    system.add_apt("bookworm")
    system.add_tool("gcc", "echo 'gcc (Debian 12.2.0-14) 12.2.0'")
    system.add_tool("cmake", "echo 'cmake version 4.3.9'")
    assert system.run("packages_ensure ci").returncode == 1
    assert system.events == [] and system.text.count("dev:") == 1
    for text in ("GCC 16", "version 12.2.0", "CMake 4.4", "version 4.3.9", "Node.js 26", "no working node", "install.md"):
        assert text in system.text
    assert system.run("packages_ensure format").returncode == 0, "this group compiles nothing"


@pytest.mark.parametrize("cmake", ["4.4.0", "4.10.1", "5.0.0-rc1"])
def test_toolchain_is_never_installed(system, cmake):
    system.add_apt("trixie")
    system.add_tool("cmake", f"echo 'cmake version {cmake}'")
    system.add_tool("node", "echo v26.0.0")
    assert system.run("packages_ensure ci").returncode == 0, system.text
    assert not {"gcc", "cmake", "node", "nodejs", "npm"} & set((system.home / "installed").read_text().split())


def test_apt_is_not_run_when_nothing_is_missing(system):
    system.add_apt("trixie")
    system.run("packages_ensure test")
    assert system.run("packages_ensure run test").returncode == 0
    assert system.log == []


def test_unavailable_packages_are_reported_together(system):
    system.add_apt("jammy")
    assert system.run("packages_ensure run", UNAVAILABLE="libraft-dev redis-server").returncode == 1
    assert "do not provide: libraft-dev (>= 0.22) redis-server" in system.text
    assert not (system.home / "installed").exists()


@pytest.mark.parametrize("fail", ["", "yes"])
def test_service_policy_is_restored(system, fail):
    system.add_apt("trixie")
    (system.home / "policy-rc.d").write_text("original")
    assert system.run("packages_ensure run", FAIL_INSTALL=fail).returncode == (1 if fail else 0)
    assert (system.home / "policy-rc.d").read_text() == "original"


def test_unprivileged_user_without_sudo(system):
    system.add_apt("trixie", uid=1000)
    assert system.run("packages_ensure format").returncode == 1
    assert "clang-format" in system.text and system.events == []


def test_other_distributions_report_everything_missing(system):
    system.add_tool("pkg-config", '[ "$2" = jemalloc ]')
    assert system.run("packages_ensure test").returncode == 1
    assert system.text.count("dev:") == 1
    for name in "ninja redis-server libuv hiredis OpenSSL Lua Jansson xxHash libraft cmocka pytest-xdist".split():
        assert name in system.text
    assert "jemalloc" not in system.text and "gcc" not in system.text


def test_other_distributions_with_everything_present(system):
    for name in "make ninja pkg-config redis-server redis-cli".split():
        system.add_tool(name)
    assert system.run("packages_ensure run").returncode == 0
    assert system.log == []


def test_groups(system):
    run, test = (set(system.run(f"packages_list {group}").stdout.split()) for group in ("run", "test"))
    python = {"python3-" + name for name in "prometheus-client pytest pytest-timeout pytest-xdist redis".split()}
    assert test - run == {"libcmocka-dev", "liblua5.1-0-dev", "openssl", *python}
    assert system.run("packages_ensure nonsense").returncode == 1


def test_server_from_environment(system):
    path = system.add_tool("server", "echo 'Redis server v=8.8.1 sha=0'")
    assert system.run("server_path redis-8.8", KEYWAY_REDIS_8_8="bin/server").stdout == f"{path}\n"


@pytest.mark.parametrize("banner", [None, "Redis server v=7.0.15", "Redis server v=8.80.0", "Valkey server v=8.8.0"])
def test_wrong_server_in_environment(system, banner):
    if banner:
        system.add_tool("server", f"echo '{banner}'")
    assert system.run("server_path redis-8.8", KEYWAY_REDIS_8_8="bin/server").returncode == 2
    assert "KEYWAY_REDIS_8_8" in system.text


def test_server_unavailable(system):
    assert system.run("server_path valkey-9.1").returncode == 1
    assert len(system.log) == 1 and "KEYWAY_VALKEY_9_1" in system.text


def test_server_is_installed_once_and_failures_do_not_count(system):
    system.add_tool("micromamba", MICROMAMBA)
    directory = system.home / "servers/valkey-9.1"
    install = f"micromamba create -y -q -p {directory} --override-channels -c conda-forge valkey-server=9.1.0"
    assert system.run("server_path valkey-9.1", FAIL_INSTALL="yes").returncode == 2
    for events in ([install], []):
        assert system.run("server_path valkey-9.1").stdout == f"{directory}/bin/valkey-server\n"
        assert system.events == events

"""Tests the plain CMake build and installation. To save time, the sources are compiled only once, at -O0."""

import json
import os
import pathlib
import shutil
import subprocess

import pytest

from check_pages import broken_links

ROOT = pathlib.Path(__file__).resolve().parents[2]
LIBRARIES = ["libuv", "hiredis", "openssl", "libssl", "libcrypto", "jansson", "libxxhash", "libzstd", "jemalloc"]
SERVER_UNITS = ["redis", "redis-server", "redis-server@", "valkey", "valkey-server", "valkey-server@"]

pytestmark = pytest.mark.timeout(900)


def run(*command, check=True, **variables):
    ignored = ("CFLAGS", "CPPFLAGS", "LDFLAGS", "DESTDIR", "PKG_CONFIG_PATH")
    env = {name: value for name, value in os.environ.items() if name not in ignored}
    env.update({name: str(value) for name, value in variables.items()})
    result = subprocess.run(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert not check or result.returncode == 0, result.stdout
    return result


def configure(directory, *options, libraries=LIBRARIES, raft=None, check=True, **variables):
    """Configures directory/build. pkg-config sees only `libraries`, plus a stub of libraft if `raft` is a version."""
    modules = directory / "pkgconfig"
    modules.mkdir()
    for name in libraries:
        (modules / f"{name}.pc").symlink_to(run("pkg-config", "--path", name).stdout.strip())
    if raft:
        (modules / "raft.pc").write_text(f"Name: raft\nDescription: stub\nVersion: {raft}\n")
    return run("cmake", "-S", ROOT, "-B", directory / "build", *options, check=check, PKG_CONFIG_LIBDIR=modules, **variables)


def compile_flags(directory, source="proxy/main.c"):
    entries = json.loads((directory / "build/compile_commands.json").read_text())
    return next((entry["command"].split() for entry in entries if entry["file"].endswith(source)), None)


def last(flags, prefix):
    return [None, *(flag for flag in flags if flag.startswith(prefix))][-1]


@pytest.mark.parametrize(
    "variables, level, fortify",
    [
        ({}, "-O3", "-D_FORTIFY_SOURCE=2"),
        ({"CFLAGS": "-O1"}, "-O1", "-D_FORTIFY_SOURCE=2"),
        ({"CFLAGS": "-O0"}, "-O0", None),
        ({"CFLAGS": "-O2", "CPPFLAGS": "-D_FORTIFY_SOURCE=3"}, "-O2", "-D_FORTIFY_SOURCE=3"),
    ],
)
def test_user_flags_override_defaults(tmp_path, variables, level, fortify):
    configure(tmp_path, **variables)
    flags = compile_flags(tmp_path)
    assert (last(flags, "-O"), last(flags, "-D_FORTIFY_SOURCE")) == (level, fortify)


def test_all_missing_libraries_are_reported_together(tmp_path):
    result = configure(tmp_path, "-DKEYWAY_TESTS=ON", libraries=["jemalloc"], check=False)
    assert result.returncode != 0
    assert result.stdout.count("CMake Error") == 1
    for name in ("libuv", "hiredis", "OpenSSL", "Lua 5.1", "Jansson", "xxHash", "cmocka", "libraft"):
        assert name in result.stdout
    assert "jemalloc" not in result.stdout


@pytest.mark.parametrize(
    "option, raft, built, notice",
    [("AUTO", "0.22.1", True, False), ("AUTO", "0.15.0", False, True), ("OFF", "0.22.1", False, False)],
)
def test_meta_is_optional(tmp_path, option, raft, built, notice):
    result = configure(tmp_path, f"-DKEYWAY_META={option}", raft=raft)
    assert bool(compile_flags(tmp_path, "meta/main.c")) == built
    assert ("keyway-meta will not be built" in result.stdout) == notice


def test_meta_can_be_required(tmp_path):
    result = configure(tmp_path, "-DKEYWAY_META=ON", raft="0.15.0", check=False)
    assert result.returncode != 0
    assert "libraft 0.22" in result.stdout


@pytest.mark.slow
def test_build_and_install(tmp_path):
    """One test instead of several, so that parallel workers do not each repeat the build."""
    build, prefix = tmp_path / "build", tmp_path / "prefix"
    options = [f"-DCMAKE_INSTALL_PREFIX={prefix}", "-DKEYWAY_LTO=OFF"]
    if shutil.which("ccache"):  # Optional. It makes repeated runs cheap.
        options.append("-DCMAKE_C_COMPILER_LAUNCHER=ccache")
    result = configure(tmp_path, *options, CFLAGS="-O0 -g0", LDFLAGS="-Wl,--build-id=0xfeedface")
    assert "keyway-meta will not be built" in result.stdout
    run("cmake", "--build", build, "--parallel", "2", CCACHE_DEPEND=1)

    # The configured prefix.
    run("cmake", "--install", build)
    manual = prefix / "share/doc/keyway"
    assert (manual / "docs/README.md").is_file() and (manual / "examples/keyway-lock.js").is_file()
    assert [(page, problem) for page in manual.rglob("*.md") for problem in broken_links(page)] == []
    assert {str(path.relative_to(prefix)) for path in prefix.rglob("*") if path.is_file() and not path.is_relative_to(manual)} == {
        "bin/keyway-cli",
        "bin/keyway-proxy",
        "etc/keyway/proxy.conf",
        "lib/keyway/keyway.so",
        "lib/systemd/system/keyway-host.service",
        "lib/systemd/system/keyway-proxy.service",
        *(f"lib/systemd/system/{name}.service.d/keyway-node.conf" for name in SERVER_UNITS),
        "lib/sysusers.d/keyway.conf",
        "share/bash-completion/completions/keyway-cli",
        "share/keyway-proxy/alerts.yml",
        "share/keyway-proxy/grafana-dashboard.json",
        "share/man/man1/keyway-cli.1",
        "share/man/man8/keyway-proxy.8",
    }
    assert run(prefix / "bin/keyway-proxy", "--version").stdout.startswith("keyway-proxy ")
    assert os.access(prefix / "lib/keyway/keyway.so", os.X_OK), "Redis loads only executable modules"
    assert "feedface" in run("readelf", "--notes", prefix / "bin/keyway-proxy").stdout
    config = prefix / "etc/keyway/proxy.conf"
    unit = (prefix / "lib/systemd/system/keyway-proxy.service").read_text()
    assert f"ExecStart={prefix}/bin/keyway-proxy {config}\n" in unit
    assert f"{prefix}/bin/keyway-cli " in (prefix / "lib/systemd/system/keyway-host.service").read_text()
    page = (prefix / "share/man/man8/keyway-proxy.8").read_text()
    assert r"\-\-cluster\-nodes" in page and str(config) in page
    assert ".SS import\n" in (prefix / "share/man/man1/keyway-cli.1").read_text()

    # Reinstalling keeps the configuration.
    config.write_text("port 1234\n")
    run("cmake", "--install", build)
    assert config.read_text() == "port 1234\n"

    # --prefix and DESTDIR. The unit must not mention DESTDIR.
    stage = tmp_path / "stage"
    for other, config_dir in [("/usr", "/etc/keyway"), ("/usr/local", "/usr/local/etc/keyway")]:
        run("cmake", "--install", build, "--prefix", other, DESTDIR=stage)
        assert os.path.isfile(f"{stage}{config_dir}/proxy.conf")
        unit = pathlib.Path(f"{stage}{other}/lib/systemd/system/keyway-proxy.service").read_text()
        assert f"ExecStart={other}/bin/keyway-proxy {config_dir}/proxy.conf\n" in unit
        assert f"ReadWritePaths={config_dir}\n" in unit

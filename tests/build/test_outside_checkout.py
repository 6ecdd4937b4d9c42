"""Each way to install Keyway runs a cluster and a cross-shard script without the source tree, as docs/getting-started/install.md says.

The packages and the archive run as an ordinary user on a minimal Debian host (tests/hosts/hosts.py), which has no compiler.
"""

import os
import shlex
import shutil
import subprocess

import pytest

import hosts
from local_cluster import LocalCluster
from playbooks import new_hosts, sudo

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

# On a new cluster, the three keys are on three shards. The last one is not declared.
SCRIPT = "return redis.call('INCRBY', KEYS[1], 1) + redis.call('INCRBY', KEYS[2], 10) + redis.call('INCRBY', 'c', 100)"
COMMAND = ("EVAL", SCRIPT, "2", "a", "b")


@pytest.fixture
def host():
    with new_hosts(1):
        host = hosts.Host("h1")
        sudo(host, "apt-get -qq update && apt-get install -y --no-install-recommends redis-server && ! command -v gcc")
        yield host


def check_cluster_on(host, cli):
    def run(*argv):
        return sudo(host, "cd ~deploy && runuser -u deploy -- " + shlex.join(argv))

    for expected in ("111", "222"):  # The second cluster has the data of the first.
        run(cli, "local", "up", "--timeout", "120")
        assert run("redis-cli", "-p", "7379", *COMMAND).strip() == expected
        assert "healthy" in run(cli, "status")
        run(cli, "local", "down")


@pytest.mark.packages
def test_packages(host):
    sudo(host, "apt-get install -y keyway-proxy keyway-meta keyway-cli keyway-module")
    check_cluster_on(host, "keyway-cli")


@pytest.mark.packages
def test_archive(host):
    (archive,) = hosts.KEYWAY_PACKAGES.glob("*.tar.gz")
    shutil.copy(archive, f"/proc/{host.pid()}/root/home/deploy")
    sudo(host, f"cd ~deploy && runuser -u deploy -- tar -xf {archive.name}")
    check_cluster_on(host, archive.name.removesuffix(".tar.gz") + "/bin/keyway-cli")


def test_build_from_a_git_url(tmp_path):
    """Builds the last commit. To save time, it does so without optimization."""
    clone, prefix = tmp_path / "clone", tmp_path / "prefix"
    subprocess.run(["git", "clone", "--quiet", "--depth=1", hosts.ROOT.as_uri(), clone], check=True)
    for arguments in (
        ["-B", "build", f"-DCMAKE_INSTALL_PREFIX={prefix}", "-DKEYWAY_LTO=OFF"],
        ["--build", "build", "--parallel", "2"],
        ["--install", "build"],
    ):
        subprocess.run(["cmake", *arguments], cwd=clone, env={**os.environ, "CFLAGS": "-O0 -g0"}, check=True)
    shutil.rmtree(clone)

    class InstalledCluster(LocalCluster):
        def argv(self, action, *args):
            return [prefix / "bin/keyway-cli", *super().argv(action, *args)[1:]]

    cluster = InstalledCluster()
    done = cluster.up(cwd=tmp_path)
    assert done.returncode == 0, done.stdout
    with cluster.client() as client:
        assert client.ok(*COMMAND) == 111
    assert cluster.run("down").returncode == 0

"""The settings that this release has removed: every way to set one names its replacement, and the upgrade checks first."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import docs
import harness
from harness import Cluster, Proxy, bin_path, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster

ROLES = docs.REPO / "ansible/roles"
REPLACEMENTS = {"cross-slot-max-hops": "transactions abort", "move-together-for": "a key family", "mset-atomic": "'consistency strict'", "secret": "'meta-secret'", "secret-also": "'meta-secret-also'"}
needs_ansible = pytest.mark.skipif(not shutil.which("ansible-playbook"), reason="needs Ansible")


def variable_of(name):
    return "KEYWAY_" + name.upper().replace("-", "_")


def assert_names_replacement(text, name):
    assert f"'{name}'" in text and REPLACEMENTS[name] in text, text


@pytest.mark.core
@pytest.mark.ci
def test_all_checks_have_the_same_settings():
    source = (docs.REPO / "base/config/removed.c").read_text()
    tasks = (ROLES / "keyway_cluster/tasks/check_removed.yml").read_text()
    chart = (docs.REPO / "deploy/helm/keyway/templates/checks.yaml").read_text()
    assert re.findall(r'(?m)^    \{"([a-z-]+)",', source) == list(REPLACEMENTS)
    assert re.findall(r"(?m)^      ([a-z-]+): [>U]", tasks) == list(REPLACEMENTS)
    assert re.findall(r'(?m)^  "([a-z-]+)" "', chart) == list(REPLACEMENTS)


@pytest.mark.core
@pytest.mark.parametrize("name", REPLACEMENTS)
@pytest.mark.ci
def test_a_metadata_node_does_not_start_with_one(name):
    directory = Path(temp_dir("removed"))
    (directory / "meta.conf").write_text(f"{name} 12345678\n")
    for args, env in ((["meta.conf"], {}), ([f"--{name}", "12345678"], {}), ([], {variable_of(name): "12345678"})):
        done = subprocess.run([bin_path("keyway-meta"), *args], env={**os.environ, **env}, cwd=directory, capture_output=True, text=True, timeout=30)
        assert done.returncode == 1
        assert_names_replacement(done.stdout + done.stderr, name)
        assert "12345678" not in done.stdout + done.stderr


@pytest.mark.core
@pytest.mark.ci
def test_a_stored_value_harms_nothing_and_can_be_deleted(request):
    def cli(*args):
        argv = [bin_path("keyway-cli"), *args, "--meta", meta.addresses()[0]]
        done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr

    cluster = Cluster(1, 0, 60000)
    request.addfinalizer(cluster.stop)
    meta = MetaCluster(1, LONG_TIMEOUTS)
    request.addfinalizer(meta.close)
    meta.attach(cluster)
    meta.leader().keyway("PUT", "config", "move-together-for", 0)  # no release has stored a secret
    meta.leader().restart()
    proxy = Proxy(None, {"meta-nodes": meta.addresses(), "meta-secret": SECRET, "request-timeout": 60000})
    request.addfinalizer(proxy.stop)

    with proxy.client() as client, meta.raw() as leader:
        wait_until(lambda: client("SET", "key", "value") == b"OK", 60, "a write")
        backup = os.path.join(temp_dir("removed"), "backup")
        cli("backup", backup)
        cli("restore", backup, "--replace")
        wait_until(lambda: client("GET", "key") == b"value", 60, "the restored key")

        for name in REPLACEMENTS:
            assert_names_replacement(leader("CONFIG", "SET", name, 1).text, name)
            assert_names_replacement(client("KEYWAY", "CONFIG", "SET", name, 1).text, name)
        assert client("KEYWAY", "CONFIG", "DEL", "move-together-for") == 1


# ---- the playbook


def create_host(files):
    """Returns a directory with these files, and an environment whose `systemctl show` prints the file UNIT.PROPERTY."""
    directory = Path(temp_dir("host"))
    for name, text in {**files, "systemctl": '#!/bin/sh\ncat "DIRECTORY/$5.$4" 2>/dev/null || true\n'}.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text.replace("DIRECTORY", str(directory)))
    (directory / "systemctl").chmod(0o755)
    return directory, {**os.environ, "PATH": f"{directory}:{harness.bin_path('')}:{os.environ['PATH']}"}


@pytest.mark.core
@pytest.mark.parametrize(
    "files, places",
    [
        ({"meta.conf": "# secret a\nmeta-secret a\nsecret-file a\ninclude meta.conf\n", "meta.conf.orig": "secret a\n"}, []),
        ({"meta.conf": '\ufeff "SECRET-ALSO" a\n'}, ["secret-also DIRECTORY/meta.conf"]),
        ({"meta.conf": 'include "more/*.conf"\n', "more/a.conf": "include DIRECTORY/b\n", "b": "secret a\n"}, ["secret DIRECTORY/b"]),
        ({"keyway-meta.Environment": "A=1 KEYWAY_MOVE_TOGETHER_FOR=0\n"}, ["move-together-for the systemd unit keyway-meta"]),
        ({"keyway-meta.Environment": "KEYWAY_SECRET= KEYWAY_META_SECRET=a\n"}, []),
        ({"keyway-meta.ExecStart": "{ argv[]=keyway-meta --meta-secret a --secret-also=a }\n"}, ["secret-also the systemd unit keyway-meta"]),
        (
            {
                "keyway-proxy.EnvironmentFiles": "DIRECTORY/a (ignore_errors=no)\nDIRECTORY/b (ignore_errors=yes)\n",
                "a": "# KEYWAY_SECRET=a\n",
                "b": 'KEYWAY_SECRET="a"\n',
            },
            ["secret DIRECTORY/b"],
        ),
    ],
)
@pytest.mark.ci
def test_playbook_searches_every_source_of_settings(files, places):
    directory, env = create_host(files)
    output = subprocess.check_output([ROLES / "keyway_cluster/files/find_settings.py", directory, *REPLACEMENTS], env=env, text=True)
    assert output.replace(str(directory), "DIRECTORY").splitlines() == places


def check_with_ansible(meta, config="", **variables):
    """Returns whether the tasks pass, and their output."""
    directory, env = create_host({"meta.conf": config})
    variables.update(ansible_python_interpreter="/usr/bin/python3", keyway_meta_nodes=meta.addresses()[0], keyway_cluster_config_dir=str(directory))
    variables.update(keyway_cli_environment={"KEYWAY_META_SECRET": SECRET})
    play = {"hosts": "localhost", "gather_facts": False, "tasks": [{"include_tasks": str(ROLES / "keyway_cluster/tasks/check_removed.yml")}]}
    (directory / "play.yml").write_text(json.dumps([play]))
    (directory / "files").symlink_to(ROLES / "keyway_cluster/files")
    env.update(ANSIBLE_HOME=str(directory), LC_ALL="C.UTF-8")
    argv = ["ansible-playbook", "play.yml", "-e", json.dumps(variables)]
    done = subprocess.run(argv, cwd=directory, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300)
    assert "changed=0" in done.stdout, done.stdout + done.stderr
    return done.returncode == 0, done.stdout + done.stderr


@needs_ansible
def test_playbook_stops_before_it_changes_anything():
    first_play = (docs.REPO / "ansible/rolling_upgrade.yml").read_text().split("\n- name: ")[1]
    assert "tasks_from: check_removed" in first_play and "any_errors_fatal: true" in first_play
    with MetaCluster(1) as meta:
        has_passed, output = check_with_ansible(meta, "# move-together-for 0\n")
        assert has_passed, output

        has_passed, output = check_with_ansible(meta, "secret password1\ncross-slot-max-hops 5\n", keyway_meta_settings={"move-together-for": 0, "mset-atomic": "yes", "Secret-Also": "password2"})
        assert not has_passed and not re.search("password[12]", output), output
        for name in REPLACEMENTS:
            assert_names_replacement(output, name)

        meta.leader().keyway("PUT", "operations", "move", f"move atomic total=1 moved=0 left=0 keys=0 atomic=yes window=7 {'a' * 40}>{'b' * 40}:7")
        has_passed, output = check_with_ansible(meta)
        assert not has_passed and "--atomic is running" in output, output

"""The tasks with which rolling_upgrade.yml stops at a release that cannot run together with the new one."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

import docs
from harness import temp_dir
from meta_harness import MetaCluster

pytestmark = pytest.mark.skipif(not shutil.which("ansible-playbook"), reason="needs Ansible")


def check(cli_version, meta_pid):
    """Runs the tasks on a mock host, whose unit keyway-meta has this process. Returns whether they pass, and the output."""
    directory = Path(temp_dir("host"))
    mocks = {"keyway-cli": "echo keyway-cli " + cli_version, "systemctl": 'case "$5" in keyway-meta) echo %d;; *) echo 0;; esac' % meta_pid}
    for name, script in mocks.items():
        (directory / name).write_text("#!/bin/sh\n%s\n" % script)
        (directory / name).chmod(0o755)
    tasks = str(docs.REPO / "ansible/roles/keyway_cluster/tasks/check_release.yml")
    (directory / "play.yml").write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "tasks": [{"import_tasks": tasks}]}]))
    env = {**os.environ, "PATH": "%s:%s" % (directory, os.environ["PATH"]), "ANSIBLE_HOME": str(directory), "LC_ALL": "C.UTF-8"}
    argv = ["ansible-playbook", "-v", "play.yml", "-e", "ansible_python_interpreter=/usr/bin/python3"]
    done = subprocess.run(argv, cwd=directory, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)
    return done.returncode == 0, done.stdout + done.stderr


def test_playbook_stops_at_0_1_before_it_changes_anything():
    first_play = (docs.REPO / "ansible/rolling_upgrade.yml").read_text().split("\n- name: ")[1]
    assert "tasks_from: check_release" in first_play and "any_errors_fatal: true" in first_play
    with MetaCluster(1) as meta:
        has_passed, output = check("0.2.0", meta.nodes[0].pid)
        assert has_passed and "keyway-meta " + meta.leader().info()["keyway_version"] in output, output
    has_passed, output = check("0.1.0", 0)
    assert not has_passed and "Upgrade to 0.2 first" in output and "changed=0" in output, output

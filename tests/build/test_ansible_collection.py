"""The Ansible collection builds and installs, and computes the right nodes from an inventory. No host is changed."""

import json
import os
import pathlib
import re
import shutil
import subprocess

import pytest

yaml = pytest.importorskip("yaml")  # Installed with ansible-core.

pytestmark = [pytest.mark.release_only, pytest.mark.timeout(600), pytest.mark.skipif(not shutil.which("ansible-galaxy"), reason="needs Ansible")]

ROOT = pathlib.Path(__file__).resolve().parents[2]
ANSIBLE = ROOT / "ansible"
PLAYBOOKS = sorted(path.stem for path in ANSIBLE.glob("*.yml") if isinstance(yaml.safe_load(path.read_text()), list))
# Loads the variables of an installed role without running its tasks, and saves some of them. Ansible evaluates the
# defaults before the first task, so they must not depend on one.
PROBE = """
- hosts: one
  gather_facts: false
  connection: local
  tasks:
    - import_role: { name: keyway.keyway.keyway_redis }
      tags: [never]
    - debug: { msg: "{{ keyway_redis_maxmemory }}" }
    - copy:
        dest: result.json
        content: >-
          {{ {'layout': keyway_redis_layout, 'own': keyway_redis_own_nodes, 'maxmemory': keyway_redis_memory_limit,
              'policy': keyway_redis_maxmemory_policy, 'pattern': keyway_redis_version_pattern} | to_json }}
      vars:
        ansible_python_interpreter: /usr/bin/python3
        keyway_redis_room: { stdout_lines: ["1000"] }
"""


def test_every_playbook_and_variable_is_published():
    assert sorted(path.stem for path in ANSIBLE.glob("playbooks/*.yml")) == PLAYBOOKS
    version = re.search(r"project\(keyway VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())[1]
    assert yaml.safe_load((ANSIBLE / "galaxy.yml").read_text())["version"] == version
    for role in ANSIBLE.glob("roles/*"):
        options = yaml.safe_load((role / "meta/argument_specs.yml").read_text())["argument_specs"]["main"]["options"]
        assert re.findall(r"(?m)^\| `(\w+)`", (role / "README.md").read_text()) == list(options), role.name
        for path in (*role.glob("defaults/*.yml"), *role.glob("vars/*.yml")):
            assert [name for name in yaml.safe_load(path.read_text()) if not name.startswith("keyway_")] == [], path


def test_boolean_variables_accept_strings():
    """With `-e NAME=no`, the value is a string, which is true without the filter."""
    specs = [yaml.safe_load(path.read_text())["argument_specs"]["main"]["options"] for path in ANSIBLE.glob("roles/*/meta/argument_specs.yml")]
    names = "|".join(name for options in specs for name, option in options.items() if option["type"] == "bool")
    for path in (*ANSIBLE.glob("*.yml"), *ANSIBLE.glob("roles/*/t*/*"), *ANSIBLE.glob("roles/*/vars/*")):
        assert re.findall(r"(?m)^[^#\n]*(?<!')\b(%s)\b(?! \| bool|=)" % names, path.read_text()) == [], path


def run_ansible(home, *argv):
    environment = {**os.environ, "ANSIBLE_HOME": str(home), "ANSIBLE_COLLECTIONS_PATH": str(home), "LC_ALL": "C.UTF-8"}
    return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, cwd=home, env=environment)


def test_writes_are_durable_unless_the_inventory_opts_out(tmp_path):
    """Renders proxy.conf for a host of the example inventory, and for copies that set the variable."""
    cases = {"untouched": (None, []), "empty": ("", []), "unquoted": ("off", ["off"]), "zero": ("0", ["0"]), "required": ("in-sync", ["in-sync"])}
    inventory = yaml.safe_load((ANSIBLE / "inventory.three-hosts.yml").read_text())
    assert "durable" not in json.dumps(inventory)
    (tmp_path / "inventory.yml").write_text(yaml.safe_dump({"all": {"hosts": dict.fromkeys(cases)}}))
    (tmp_path / "host_vars").mkdir()
    for host, (value, _) in cases.items():
        (tmp_path / f"host_vars/{host}.yml").write_text("" if value is None else f"keyway_proxy_durable: {value}\n")
    (tmp_path / "host_vars/zero.yml").write_text("keyway_proxy_durable: 0\nkeyway_proxy_consistency: per-slot\n")
    for role in ("keyway_common", "keyway_proxy"):
        shutil.copytree(ANSIBLE / "roles" / role / "defaults", tmp_path / "roles" / role / "defaults")
    task = {"template": {"src": str(ANSIBLE / "roles/keyway_proxy/templates/proxy.conf.j2"), "dest": str(tmp_path / "{{ inventory_hostname }}.conf")}}
    required = {"keyway_meta_nodes": "10.0.0.1:7380", "keyway_port_directives": "port", "ansible_python_interpreter": "/usr/bin/python3"}
    required |= dict.fromkeys(("keyway_meta_secret", "keyway_cluster_password", "keyway_requirepass"), "long enough")
    play = {"hosts": "all", "gather_facts": False, "connection": "local", "roles": ["keyway_common", "keyway_proxy"], "vars": required, "tasks": [task]}
    (tmp_path / "play.yml").write_text(json.dumps([play]))
    done = run_ansible(tmp_path, "ansible-playbook", "-i", "inventory.yml", "play.yml")
    assert done.returncode == 0, done.stdout + done.stderr
    for host, (_, expected) in cases.items():
        assert re.findall(r"(?m)^durable ?(.*)", (tmp_path / f"{host}.conf").read_text()) == expected, host
        assert re.findall(r"(?m)^consistency ?(.*)", (tmp_path / f"{host}.conf").read_text()) == ["per-slot"] * (host == "zero"), host


def test_installed_collection(tmp_path):
    def run(*argv):
        done = run_ansible(tmp_path, *argv)
        assert done.returncode == 0, done.stdout + done.stderr

    shutil.copytree(ANSIBLE, tmp_path / "source")
    (tmp_path / "source/inventory.yml").write_text("keyway_meta_secret: private")
    run("ansible-galaxy", "collection", "build", "source")
    run("ansible-galaxy", "collection", "install", *tmp_path.glob("*.tar.gz"))
    assert not (tmp_path / "ansible_collections/keyway/keyway/inventory.yml").exists()
    inventory = ANSIBLE / "inventory.three-hosts.yml"
    run("ansible-playbook", "-i", inventory, "--syntax-check", *("keyway.keyway." + name for name in PLAYBOOKS))

    (tmp_path / "probe.yml").write_text(PROBE)
    variables = {"keyway_redis_server": "valkey", "keyway_redis_version": "8.1", "redis_maxmemory_policy": "allkeys-lfu"}
    run("ansible-playbook", "-i", inventory, "probe.yml", "--skip-tags", "always", "-e", json.dumps(variables))
    result = json.loads((tmp_path / "result.json").read_text())
    assert result["layout"] == {
        "1": ["10.0.0.11:6380", "10.0.0.12:6380"],
        "2": ["10.0.0.12:6381", "10.0.0.13:6381"],
        "3": ["10.0.0.13:6382", "10.0.0.11:6382"],
    }
    assert [node["service"] for node in result["own"]] == ["valkey-server@shard1", "valkey-server@shard3"]
    assert (result["maxmemory"], result["policy"]) == ("300mb", "allkeys-lfu")
    assert [v for v in ("8.1.1+dfsg1-3", "6:8.1.2-1", "8.10.0-1", "8.0.1-1", "18.1") if re.match(result["pattern"], v)] == ["8.1.1+dfsg1-3", "6:8.1.2-1"]


def test_incomplete_backup_has_no_manifest(tmp_path):
    """Runs the role's tasks on this host. Only the download is under test, so a script creates the backup's files."""
    # Ansible cannot fetch a directory.
    (tmp_path / "keyway-cli").write_text("#!/bin/sh\nmkdir shard-2.rdb\ntouch shard-1.rdb metadata manifest.json\n")
    (tmp_path / "keyway-cli").chmod(0o755)
    backup = tmp_path / "backup"
    variables = {
        "ansible_python_interpreter": "/usr/bin/python3",
        "keyway_cli_environment": {"PATH": f"{tmp_path}:/usr/bin:/bin"},
        "keyway_credentials_dir": str(tmp_path),
        "keyway_meta_nodes": "unused",
        "keyway_cluster_username": "unused",
        "keyway_set": str(backup),
    }
    tasks = [{"import_tasks": str(ANSIBLE / "roles/keyway_cluster/tasks/backup.yml")}]
    (tmp_path / "play.yml").write_text(yaml.safe_dump([{"hosts": "localhost", "gather_facts": False, "vars": variables, "tasks": tasks}]))
    done = run_ansible(tmp_path, "ansible-playbook", "play.yml")
    assert done.returncode != 0 and (backup / "shard-1.rdb").is_file(), done.stdout + done.stderr
    assert not (backup / "manifest.json").exists()


def run_common_role(home, inventory, tasks=()):
    """Runs the role's checks, and then `tasks`. It writes no credentials."""
    variables = {"ansible_python_interpreter": "/usr/bin/python3", "keyway_common_credentials_written": True, "keyway_replaces_all": True}
    play = {"hosts": "one", "gather_facts": False, "connection": "local", "vars": variables, "roles": [str(ANSIBLE / "roles/keyway_common")], "tasks": list(tasks)}
    (home / "play.yml").write_text(yaml.safe_dump([play]))
    (home / "inventory.yml").write_text(inventory)
    return run_ansible(home, "ansible-playbook", "-i", "inventory.yml", "play.yml")


def inventory_with(*lines):
    text = re.sub(r'"{{ lookup.*', "long-enough", (ANSIBLE / "inventory.three-hosts.yml").read_text())
    return text.replace("  # A host runs", "".join("    %s\n" % line for line in lines) + "  # A host runs")


@pytest.mark.core
@pytest.mark.once
@pytest.mark.long
@pytest.mark.parametrize(
    "line, cause",
    [
        ("keyway_status_password: 0123", "YAML has not read keyway_status_password as text"),
        ("keyway_meta_secret: 12345678", "YAML has not read keyway_meta_secret as text"),
        ("keyway_proxy_settings: { requirepass-also: yes }", "YAML has not read a password in keyway_proxy_settings"),
        ('keyway_requirepass: "secret\\n"', "keyway_requirepass has a line break"),
        ('keyway_status_password: "0123"', None),
    ],
    ids=["octal", "number", "setting", "newline", "quoted"],
)
def test_misread_secret_is_an_error(tmp_path, line, cause):
    done = run_common_role(tmp_path, inventory_with(line))
    assert (done.returncode != 0 and cause in done.stdout) if cause else done.returncode == 0, done.stdout + done.stderr


@pytest.mark.core
@pytest.mark.once
def test_ipv6_addresses_get_brackets(tmp_path):
    peers = "{{ lookup('template', '%s') }}" % (ANSIBLE / "roles/keyway_meta/templates/meta-first.conf.j2")
    show = {"debug": {"msg": "{{ keyway_meta_nodes }} {{ keyway_redis_layout['1'] | join(' ') }} " + peers}, "vars": {"keyway_meta_joins": False}}
    done = run_common_role(tmp_path, inventory_with().replace("10.0.0.11", '"fd00::11"'), [show])
    assert "[fd00::11]:6380 10.0.0.12:6380" in done.stdout, done.stdout + done.stderr
    assert "[fd00::11]:7380,10.0.0.12:7380," in done.stdout and " 1=[fd00::11]:7380 2=10.0.0.12:7380" in done.stdout, done.stdout + done.stderr

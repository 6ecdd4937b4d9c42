"""`keyway-cli node config` is the one source of the Redis nodes' settings. Every deployment must end up with its output."""

import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess

import pytest

import docs
import harness
from harness import Client, ReplyError, bin_path, free_port, wait_until
from local_cluster import LocalCluster

PASSWORD, ALSO = "a \"hard\" $password\\ {{ 'x' }}", "the next one"
LOGIN = {"KEYWAY_CLUSTER_PASSWORD": PASSWORD}
# Addresses, paths and sizes.
MAY_DIFFER = re.compile(r"bind|(cluster-)?port|cluster-announce-\w+|tls-.*|dir|logfile|loadmodule|include|maxmemory")


def run(*argv, env=None, **options):
    path = os.path.abspath(bin_path("")) + ":" + os.environ["PATH"]
    done = subprocess.run(argv, env={**os.environ, "PATH": path, **(env or {})}, stdin=subprocess.DEVNULL, capture_output=True, text=True, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def node_config(*options, env=None):
    return run(bin_path("keyway-cli"), "node", "config", *map(str, options), env=env)


def effective(text, may_repeat=()):
    """Returns the directives that must be the same on all nodes. One that appears twice is a deployment's own copy."""
    settings = {}
    for words in (shlex.split(line) for line in text.splitlines() if line and not line.startswith("#")):
        name = " ".join(words[:2]) if words[0] == "user" else words[0]
        assert name not in settings or name in may_repeat, name
        if not MAY_DIFFER.fullmatch(name):
            settings[name] = words[1:]
    return settings


def script(path, body):
    path.write_text("#!/bin/sh\n%s\n" % body)
    path.chmod(0o755)
    return path


# ---- The command


@pytest.mark.parametrize("version, slot_stats", [("7.0.15", None), ("8.1.1", None), ("8.4.0", None), ("8.6.2", "cpu"), ("8.10.0", "cpu"), ("9.0.3", "yes")])
def test_slot_statistics_depend_on_the_release(tmp_path, version, slot_stats):
    server = script(tmp_path / "server", "echo Redis server v=%s sha=0" % version)
    assert effective(node_config("--server", server)).get("cluster-slot-stats-enabled", [None]) == [slot_stats]


def test_unknown_or_old_release_prints_no_settings(tmp_path):
    for server in (tmp_path / "missing", script(tmp_path / "silent", "true"), script(tmp_path / "old", "echo Redis server v=6.2.6")):
        done = subprocess.run([bin_path("keyway-cli"), "node", "config", "--server", server], capture_output=True, text=True)
        assert (done.returncode, done.stdout) == (1, "") and "--server" in done.stderr


def test_node_without_a_password_stays_protected():
    assert not [name for name in effective(node_config()) if re.match("user|master|protected", name)]


@pytest.mark.parametrize("release", [None, "valkey-9.1"])
def test_restart_keeps_transactions_and_scripts(tmp_path, release):
    """Runs without the module, which would make up for a mistake in the users."""
    server, port = harness.newer_server(release) if release else harness.redis_server(), free_port()
    text = node_config("--server", server, "--bind", "127.0.0.1", "--node-port", port, env={**LOGIN, "KEYWAY_CLUSTER_PASSWORD_ALSO": ALSO})
    (tmp_path / "redis.conf").write_text(text + "cluster-port %d\nlogfile log\n" % free_port())

    def connect():
        c = Client(port)
        c.ok("AUTH", "keyway", PASSWORD)
        return c

    def serves(*setup):
        with connect() as c:
            c(*setup)
            return b"cluster_state:ok" in c.ok("CLUSTER", "INFO")

    for restarted in (False, True):
        with subprocess.Popen([server, tmp_path / "redis.conf"], cwd=tmp_path) as process:
            try:
                wait_until(lambda: serves("CLUSTER", "ADDSLOTSRANGE", 0, 16383), what="the node to serve its slots")
                with connect() as c:
                    if restarted:
                        assert [c("GET", "multi"), c("GET", "script")] == [b"2", b"2"]
                    for command in (["MULTI"], ["SET", "multi", 1], ["INCR", "multi"], ["EXEC"]):
                        c.ok(*command)
                    c.ok("EVAL", "redis.call('SET', KEYS[1], 1) return redis.call('INCR', KEYS[1])", 1, "script")
                    assert c("CONFIG", "GET", "masterauth")[1].decode() == PASSWORD
                    c.ok("AUTH", "keyway", ALSO)
                    assert isinstance(c("AUTH", "default", PASSWORD), ReplyError)
                    c.ok("CONFIG", "REWRITE")
                with Client(port) as c:
                    assert c("PING").code == "NOAUTH"
            finally:
                process.terminate()


# ---- The deployments


def test_local_cluster():
    local = LocalCluster()
    try:
        done = local.up("--shards", 1, "--meta", 1, env={**os.environ, **LOGIN})
        assert done.returncode == 0, done.stdout
        assert "export KEYWAY_CLUSTER_USERNAME=keyway " in done.stdout
        with local.client() as c:
            c.ok("MSET", "a", 1, "b", 2)
        files = list(pathlib.Path(local.dir).glob("node-*/node.conf"))
        expected = effective(node_config("--server", harness.redis_server(), env=LOGIN))
        assert [(effective(path.read_text()), path.stat().st_mode & 0o77) for path in files] == [(expected, 0)] * 2
    finally:
        local.close()


def test_image(tmp_path):
    script(tmp_path / "redis-server", '[ "$1" = --version ] && echo Redis server v=8.8.0 || cat')
    env = {**LOGIN, "KEYWAY_CLUSTER_PASSWORD_ALSO": ALSO, "PATH": "%s:%s:%s" % (tmp_path, os.path.abspath(bin_path("")), os.environ["PATH"])}
    assert effective(run("sh", docs.REPO / "deploy/entrypoint.sh", "redis-node", "extra.conf", env=env)) == effective(node_config(env=env))


def test_helm_chart():
    """The pods run the image's entry point, with a file that consists of a template and `shards.config`."""
    yaml = pytest.importorskip("yaml")
    chart = docs.REPO / "deploy/helm/keyway"
    (command,) = re.findall(r"exec keyway-entrypoint redis-node (.*)", (chart / "scripts/node.sh").read_text())
    template = re.search(r'(?s)define "keyway.conf.shards".*?\n\n', (chart / "templates/config.yaml").read_text())[0]
    values = yaml.safe_load((chart / "values.yaml").read_text())["shards"]["config"]
    names = [*re.findall(r"--(\S+)", command), *re.findall(r"(?m)^[a-z]\S*", template.partition("\n")[2]), *values]
    assert "maxmemory" in names and [name for name in names if not MAY_DIFFER.fullmatch(name)] == []


def test_systemd_guide(tmp_path):
    """tests/hosts/test_manual_setup.py follows the whole guide."""
    assert not docs.blocks("deploy/systemd.md", "ini")
    commands = "".join(block.text for block in docs.blocks("deploy/systemd.md", heading="4. Configure the Redis nodes"))
    run("bash", "-ec", "install() { :; }; systemctl() { :; }\n" + commands.replace("/etc/redis/", ""), cwd=tmp_path)
    text = (tmp_path / "redis.conf").read_text() + (tmp_path / "keyway.conf").read_text()
    assert effective(text) == effective(node_config(env={"KEYWAY_CLUSTER_PASSWORD": "<redis-password>"}))


@pytest.mark.skipif(not shutil.which("ansible-playbook"), reason="needs Ansible")
def test_ansible_role(tmp_path):
    variables = {
        "ansible_python_interpreter": "/usr/bin/python3",
        "keyway_credentials_dir": str(tmp_path),
        "keyway_ip": "10.0.0.1",
        "keyway_redis_own_nodes": [{"service": "node", "port": 6379}],
        "keyway_redis_maxmemory": "1gb",
        "keyway_cluster_password": "{{ lookup('env', 'PASSWORD') }}",
        "keyway_cluster_password_also": ALSO,
    }
    roles = docs.REPO / "ansible/roles"
    files = [str(roles / name) for name in ("keyway_common/defaults/main.yml", "keyway_redis/defaults/main.yml", "keyway_redis/vars/main.yml")]
    shutil.copytree(roles / "keyway_redis/templates", tmp_path / "templates")
    tasks = [{"import_tasks": str(roles / "keyway_redis/tasks/write_settings.yml")}]
    (tmp_path / "play.yml").write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "vars_files": files, "tasks": tasks}]))
    env = {"ANSIBLE_HOME": str(tmp_path), "LC_ALL": "C.UTF-8", "PASSWORD": PASSWORD}
    assert "changed=0" in run("ansible-playbook", "play.yml", "--check", "-e", json.dumps(variables), env=env, cwd=tmp_path)
    text = (tmp_path / "node.conf").read_text()
    assert text.startswith("# Written by Ansible") and "\nport 6379\n" in text
    have_variables = ("maxmemory-policy", "appendfsync")
    assert effective(text, have_variables) == effective(node_config(env={**LOGIN, "KEYWAY_CLUSTER_PASSWORD_ALSO": ALSO}))

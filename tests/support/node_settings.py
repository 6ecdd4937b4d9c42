"""
The settings of the cluster nodes in tests, and the credentials with which Keyway's programs log in to them.

The settings come from `keyway-cli node config`, like those of every deployment. This file lists all differences.
"""

import functools
import os
import subprocess

import processes

USER, PASSWORD = "keyway", "the-password-of-the-nodes"
LOGIN = {"cluster-username": USER, "cluster-password": PASSWORD}  # directives of the proxy, the metadata nodes and keyway-cli
NO_LOGIN = dict.fromkeys(LOGIN)  # for servers without a password

# The chaos runs do without these.
TEST_OVERRIDES = {
    "enable-debug-command": "yes",  # tests stall nodes and compare their data with DEBUG
    "cluster-node-timeout": 1000,  # without a metadata service, a failover takes at least this long
    "cluster-replica-validity-factor": "0",  # a multiple of the timeout, which would be too short for a busy host
}

# A test adds these to a node's `config` only if its subject requires them.
NO_PERSISTENCE = {"appendonly": "no", "save": ""}  # the node restarts empty
ANONYMOUS_ACCESS = {"user default": "on nopass ~* &* +@all"}  # for programs that cannot log in


@functools.cache
def _production(cli, program, password):
    environment = {"PATH": os.environ["PATH"], "KEYWAY_CLUSTER_PASSWORD": password, "KEYWAY_CREDENTIALS": os.devnull}
    environment.update({name: value for name, value in os.environ.items() if name.endswith("SAN_OPTIONS")})
    return subprocess.check_output([cli, "node", "config", "--server", program], env=environment, text=True)


def config_file(cli, program, password, overrides):
    """Returns the production settings for a server program. Only the users of `overrides` are applied."""
    users = [name for name in overrides if name.startswith("user ")]  # a server rejects a user that is defined twice
    lines = [line for line in _production(cli, program, password).splitlines() if " ".join(line.split()[:2]) not in users]
    return "\n".join(lines + ["%s %s" % (name, overrides[name]) for name in users]) + "\n"


@functools.cache
def install_cli_credentials():
    """Gives every keyway-cli that this process starts the login as its default file, and hides the developer's own."""
    with processes.process_scope().active():
        directory = processes.temp_dir("config")
    os.mkdir(os.path.join(directory, "keyway"))
    with open(os.open(os.path.join(directory, "keyway", "cli.conf"), os.O_CREAT | os.O_WRONLY, 0o600), "w") as f:
        f.writelines("%s %s\n" % directive for directive in LOGIN.items())
    os.environ["XDG_CONFIG_HOME"] = directory

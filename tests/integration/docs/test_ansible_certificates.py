"""Runs the certificate script of the Ansible guide, and checks the result against the guide's inventory."""

import os
import re
import shutil
import socket
import ssl
import subprocess
import sys

import pytest

import docs
import harness

pytestmark = [pytest.mark.core, pytest.mark.long, pytest.mark.once]

PAGE = "deploy/ansible.md"
INSTALL = docs.REPO / "ansible/roles/keyway_common/files/install_tls.py"
INVENTORY = docs.blocks(PAGE, "yaml", "2. Write the inventory")[0].text
HOSTS = dict(re.findall(r"(\w+): \{ ansible_host: ([\d.]+)", INVENTORY))


def run_script(home):
    """Returns the directory that the inventory's keyway_tls refers to."""
    (script,) = docs.blocks(PAGE, "sh", "Enable TLS")
    subprocess.run(["bash", "-c", script.text], cwd=home, env=dict(os.environ, HOME=str(home)), check=True)
    return home / re.search(r"keyway_tls: .*'HOME'\) \}\}/([\w-]+)", INVENTORY)[1]


def test_every_proxy_is_valid_for_the_virtual_ip(tmp_path):
    directory = run_script(tmp_path)
    virtual_ip = re.search(r"keyway_address: (\S+)", INVENTORY)[1]
    context = ssl.create_default_context(cafile=directory / "ca.crt")
    context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13

    def ping(port, server_name):
        with socket.create_connection((harness.HOST, port)) as plain, context.wrap_socket(plain, server_hostname=server_name) as tls:
            tls.sendall(b"PING\r\n")
            return tls.recv(100)

    assert len(HOSTS) == 3
    with harness.SingleNode() as node:
        for name, address in HOSTS.items():
            port = harness.free_port()
            files = {"tls-cert-file": directory / f"{name}.crt", "tls-key-file": directory / f"{name}.key"}
            proxy = harness.Proxy([node.addr], {**node.login, **files, "tls-port": port, "tls-auth-clients": "no"})
            assert ping(port, virtual_ip) == ping(port, address) == b"+PONG\r\n"
            with pytest.raises(ssl.SSLCertVerificationError):
                ping(port, "10.0.0.99")
            proxy.stop()


def test_the_playbook_accepts_the_certificates_and_their_renewal(tmp_path):
    name = next(iter(HOSTS))
    for new, installed, changed in (("first", "none", "ca.crt host.crt host.key"), ("renewed", "first", "host.crt host.key")):
        directory = run_script(tmp_path)
        (tmp_path / new).mkdir()
        for file in ("ca.crt", "host.crt", "host.key"):
            shutil.copy(directory / file.replace("host", name), tmp_path / new / file)
        assert subprocess.check_output([sys.executable, INSTALL, new, installed, "--check"], cwd=tmp_path, text=True).strip() == changed

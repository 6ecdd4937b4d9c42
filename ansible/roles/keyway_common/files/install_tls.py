#!/usr/bin/python3
"""install_tls.py NEW INSTALLED [--check] [--replace]: validates the TLS files in the directory NEW, and installs them.

The hosts reload their certificates at different times, so the new files must work with each other and with the installed
ones. --replace skips the second test. --check installs nothing. Prints the names of the files that differ.
"""

import contextlib
import filecmp
import os
import shutil
import ssl
import sys

FILES = ("ca.crt", "host.crt", "host.key")


def load(protocol, directory):
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(f"{directory}/ca.crt")
    context.load_cert_chain(f"{directory}/host.crt", f"{directory}/host.key", password="")
    return context


def handshake_error(client_directory, server_directory):
    """Connects a client and a server in memory. Returns None if each accepts the other's certificate."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        client = load(ssl.PROTOCOL_TLS_CLIENT, client_directory).wrap_bio(down, up)
        server = load(ssl.PROTOCOL_TLS_SERVER, server_directory).wrap_bio(up, down, server_side=True)
        for peer in (client, server) * 3:
            with contextlib.suppress(ssl.SSLWantReadError):
                peer.do_handshake()
    except OSError as error:
        return error
    return None


def main(new, installed, *options):
    changed = [name for name in FILES if not os.path.exists(f"{installed}/{name}") or not filecmp.cmp(f"{new}/{name}", f"{installed}/{name}", shallow=False)]
    if not changed:
        return
    if error := handshake_error(new, new):
        sys.exit(f"The new TLS files are invalid, so they were not installed. Fix them in the 'keyway_tls' directory. {error}")
    if "--replace" not in options and not handshake_error(installed, installed) and (error := handshake_error(installed, new)):
        sys.exit("The new and the installed certificates do not trust each other, so the new ones were not installed. To replace "
                 f"the CA, first run site.yml with both CAs in ca.crt. {error}")  # fmt: skip
    print(*changed)
    if "--check" in options:
        return
    for name in changed:
        shutil.copy(f"{new}/{name}", f"{installed}/{name}.new")
        shutil.chown(f"{installed}/{name}.new", group="keyway-tls")
    for name in changed:
        os.replace(f"{installed}/{name}.new", f"{installed}/{name}")


if __name__ == "__main__":
    main(*sys.argv[1:])

"""A backup that could not be restored fails when it is taken. A relay turns a node's RDB file into that of a newer server."""

import contextlib

import pytest

from backup_harness import BackupTest
from cli_harness import FAILED
from delay_relay import DelayRelay, announce_relays
from harness import Cluster, server_release
from meta_harness import LONG_TIMEOUTS, MetaCluster


class Rewriting(DelayRelay):
    replacement = (b"", b"")

    def receive(self, source, chunks):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                chunks.put((1, data.replace(*self.replacement)))
        chunks.put((0, b""))


@pytest.mark.core
@pytest.mark.once
@pytest.mark.long
class UnknownFormats(BackupTest):
    @classmethod
    def setUpClass(cls):
        cluster = Cluster(1, config={"rdbchecksum": "no"})
        cls.addClassCleanup(cluster.stop)
        node = cluster.nodes[0]
        node("SET", "future", 1)
        cls.relay = Rewriting(node.port, 0)
        cls.addClassCleanup(cls.relay.listener.close)
        announce_relays(cluster, {node: cls.relay})
        cls.meta = MetaCluster(1, LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cluster)

    def assertBackupFails(self, old, new, *texts):
        self.relay.replacement = (old, new)
        self.assertExit(self.cli("backup", self.directory), FAILED, "The backup has failed", *texts)
        self.assertFalse((self.directory / "manifest.json").exists())
        self.assertIsNone(self.meta.leader().keyway("GET", "families", "backup-time"))

    def test_unknown_type(self):
        self.assertBackupFails(b"\x00\x06future", b"\x20\x06future", "record type 32")

    def test_compressed_file(self):
        magic = b"VALKEY" if server_release().startswith("valkey-9") else b"REDIS"
        self.assertBackupFails(magic + b"0", b"VCS".ljust(len(magic) + 1, b"\x01"), "rdbcompression")

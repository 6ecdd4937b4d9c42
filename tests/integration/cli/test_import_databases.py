"""keyway-cli import of several databases, its cutover, and the source's own login."""

import json
import os
import subprocess

import pytest

import harness
from harness import Server, bin_path, temp_dir, wait_until


def in_database(server, number, *command):
    with server.client() as c:
        c.ok("SELECT", number)
        return c(*command)


@pytest.mark.ci
class ImportDatabases(harness.ProxyTest):
    def setUp(self):
        self.cluster.flush()
        self.source = Server(config={"databases": 32}).start()
        self.addCleanup(self.source.kill)
        self.directory = temp_dir("import")
        self.argv = [bin_path("keyway-cli"), "import", self.source.addr, "--proxy", "127.0.0.1:%d" % self.proxy.port, "--share", "100"]

    def run_import(self, status, *args, **env):
        argv, options = [*self.argv, *map(str, args)], {"cwd": self.directory, "env": {**os.environ, **env}}
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=90 * harness.TIME_SCALE, **options)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def follow(self):
        """Starts an import without verification, and waits until it is in sync."""
        follower = self.enterContext(subprocess.Popen([*self.argv, "--skip-verify"], stdout=subprocess.PIPE, text=True))
        self.addCleanup(follower.kill)
        self.assertTrue(any("Ready to cut over" in line for line in follower.stdout))
        return follower

    @pytest.mark.core
    def test_dry_run_names_the_databases_that_stay_on_one_shard(self):
        self.source("SET", "player", 1)
        self.assertNotIn("databases-spread", self.run_import(0, "--dry-run"))
        in_database(self.source, 1, "SET", "session", 1)
        self.assertRegex(self.run_import(0, "--dry-run"), r"(?s)confined to one shard:\n  Database 1: 1 key.*'databases-spread'")
        self.assertNotIn("databases-spread", self.run_import(0, "--dry-run", "--db", 1, "--into", 0))
        self.source("ACL", "SETUSER", "default", "-memory")
        self.assertIn("rejected MEMORY USAGE for 2 keys", self.run_import(0, "--dry-run"))

    @pytest.mark.core
    def test_switch_is_refused_before_the_copy_if_the_source_cannot_cut_over(self):
        self.source("SET", "a", 1)
        for denied, name in (("config", "CONFIG GET"), ("config|set", "CONFIG SET"), ("client|pause", "CLIENT PAUSE")):
            self.source("ACL", "SETUSER", "default", "+@all", "-" + denied)
            self.assertIn("rejects %s" % name, self.run_import(1, "--switch"))
            self.assertEqual((self.client()("DBSIZE"), self.source.info("stats")["sync_full"]), (0, "0"))
        renames = os.path.join(self.directory, "renames.conf")
        with open(renames, "w") as file:
            file.write('rename-command CONFIG ""\n')
        with Server(config={"include": renames}) as managed:
            self.argv[2] = managed.addr
            self.assertIn("rejects CONFIG GET (ERR unknown command", self.run_import(1, "--switch"))

    def contents(self, server):
        keys = [(number, key) for number in range(16) for key in in_database(server, number, "KEYS", "*")]
        return {(number, key): [in_database(server, number, read, key) for read in ("GET", "PEXPIRETIME")] for number, key in keys}

    def settings(self):
        return [int(self.source("CONFIG", "GET", name)[1]) for name in ("min-replicas-to-write", "min-replicas-max-lag")]

    @pytest.mark.core
    def test_all_databases_by_default(self):
        for number in (0, 3, 15):
            in_database(self.source, number, "MSET", "same name", number, "only in %d" % number, 1)
        in_database(self.source, 3, "PEXPIREAT", "same name", 4_000_000_000_000)
        in_database(self.proxy, 9, "SET", "another application", 1)
        self.follow()
        in_database(self.source, 7, "SET", "gone", 1)
        in_database(self.source, 7, "DEL", "gone")
        in_database(self.source, 7, "SET", "late", 1)
        in_database(self.source, 3, "MOVE", "only in 3", 4)
        in_database(self.source, 0, "COPY", "same name", "copied", "DB", 5)
        in_database(self.source, 15, "DEL", "same name", "only in 15")
        output = self.run_import(0, "--switch", "--json")  # includes standard error
        summary = json.loads(output[output.index("{") :])
        self.assertEqual((summary["keys"], summary["switched"]), (6, True))
        self.assertEqual(self.contents(self.proxy), {**self.contents(self.source), (9, b"another application"): [b"1", -1]})

    def test_database_that_gets_its_first_key_while_the_stream_names_none(self):
        in_database(self.source, 0, "SET", "first", 1)
        self.run_import(0, "--no-follow", "--db", 0, "--into", 1)  # creates the replication backlog
        in_database(self.source, 6, "SET", "gone", 1)
        in_database(self.source, 6, "DEL", "gone")
        follower = self.follow()
        in_database(self.source, 6, "SET", "late", 1)
        self.run_import(0, "--switch")
        self.assertNotIn("all keys again", follower.stdout.read())
        self.assertEqual(in_database(self.proxy, 6, "GET", "late"), b"1")

    def test_large_key_is_copied_in_parts(self):
        value = os.urandom(1 << 20) * 33
        self.source("SET", "large", value, "PXAT", 4_000_000_000_000)
        self.run_import(0, "--no-follow", "--skip-verify")
        self.assertTrue(self.contents(self.proxy) == {(0, b"large"): [value, 4_000_000_000_000]})
        self.assertNotIn("cmdstat_dump", self.source.info())

    def test_swapped_databases(self):
        in_database(self.source, 1, "SET", "key", 1)
        follower = subprocess.Popen(self.argv, stdout=subprocess.DEVNULL, cwd=self.directory)
        self.addCleanup(follower.wait)
        self.addCleanup(follower.kill)
        wait_until(lambda: in_database(self.proxy, 1, "EXISTS", "key"), 60, "the first copy")
        self.source("SWAPDB", 1, 2)
        wait_until(lambda: self.contents(self.proxy) == {(2, b"key"): [b"1", -1]}, 60, "the swap to be copied")

    def test_rejects_before_copying(self):
        for number in (0, 3):
            in_database(self.source, number, "SET", "key", 1)
        in_database(self.proxy, 3, "SET", "taken", 1)
        self.assertIn("database 3 on 127.0.0.1:%d because it is not empty" % self.proxy.port, self.run_import(1, "--switch"))
        in_database(self.proxy, 3, "DEL", "taken")
        self.assertIn("database 3 of %s also has keys" % self.source.addr, self.run_import(1, "--switch", "--db", 0))
        in_database(self.source, 20, "SET", "key", 1)
        self.assertIn("Cannot import database 20", self.run_import(1, "--switch"))
        self.assertIn("--into", self.run_import(2, "--db", 20))
        self.assertIn("require --source-tls", self.run_import(2, "--source-insecure"))
        self.assertEqual((self.contents(self.proxy), os.listdir(self.directory), self.settings()), ({}, [], [0, 10]))

    def test_every_cutover_prints_the_original_settings(self):
        for original in ([0, 0], [0, 7], [2, 0]):
            self.cluster.flush()
            self.source("CONFIG", "SET", "min-replicas-to-write", original[0], "min-replicas-max-lag", original[1])
            for number in (0, 20):
                self.assertEqual(in_database(self.source, number, "SET", "key", number), b"OK")
            outputs = [self.run_import(0, "--switch", "--force", "--db", number, "--into", into) for number, into in ((0, 0), (20, 1))]
            first, second = [output.split("To undo this, run: ")[1] for output in outputs]
            self.assertEqual(first, second)
            self.assertError(in_database(self.source, 0, "SET", "key", 1), "NOREPLICAS")
            subprocess.run(["sh", "-ec", second], check=True, stdout=subprocess.DEVNULL)
            self.assertEqual(self.settings(), original)
            self.assertEqual(in_database(self.proxy, 1, "GET", "key"), b"20")

    def test_source_login(self):
        self.source("SET", "key", 1)
        self.source("ACL", "SETUSER", "reader", "on", ">reads", "~*", "&*", "+@all")
        path = os.path.join(temp_dir("password"), "password")
        with open(path, "w") as file:
            file.write("reads\n")
        args = ("--no-follow", "--flush-target", "--yes", "--source-username", "reader")
        self.assertIn("'source-password'", self.run_import(1, *args, KEYWAY_SOURCE_PASSWORD="wrong"))
        self.run_import(0, *args, KEYWAY_SOURCE_PASSWORD="reads", KEYWAY_CLUSTER_PASSWORD="wrong")
        self.run_import(0, *args, "--source-password-file", path, KEYWAY_SOURCE_PASSWORD="wrong")

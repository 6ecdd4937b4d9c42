"""
Runs the redis-cli transcripts of the documentation against the cluster that `./dev up` starts.

A transcript is a `console` block with a redis-cli prompt. The transcripts of one page run in order, in one interactive
redis-cli, on a new cluster. `$ keyway-cli` lines in them run as well. In the expected output, `...` matches any text.
"""

import os
import pty
import re
import select
import shlex
import subprocess
import tty

import pytest

import docs
import harness
from local_cluster import LocalCluster, run_captured

PROXY, META = "127.0.0.1:7379", "127.0.0.1:7380"
PROMPT = r"127\.0\.0\.1:\d+(?:\[\d+\])?(?:\(TX\))?> "
README = docs.REPO / "README.md"


def steps(page):
    """Returns (prompt, command, expected output) for each command in the transcripts of a page."""
    found = []
    for block in docs.blocks(page, "console"):
        if re.search("^" + PROMPT, block.text, re.M):
            parts = re.split(rf"^({PROMPT}|\$ )(.*)\n", block.text, flags=re.M)
            found += zip(parts[1::3], parts[2::3], parts[3::3])
    return found


def matches(expected, actual):
    def lines(text):
        return "".join(line.rstrip() + "\n" for line in text.strip("\n").split("\n"))

    any_lines, any_text = r"(?:.*\n)*", r".*"
    pattern = "".join(
        any_lines if line.strip() == "..." else any_text.join(map(re.escape, line.split("...")))
        for line in lines(expected).splitlines(keepends=True)
    )
    return re.fullmatch(pattern, lines(actual)) is not None


class RedisCli:
    """An interactive redis-cli on a pseudoterminal. `prompt` is the prompt that it is showing."""

    def __init__(self, port):
        self.terminal, child = pty.openpty()
        tty.setraw(child)
        environment = dict(os.environ, TERM="dumb", REDISCLI_HISTFILE=os.devnull)
        self.process = subprocess.Popen(["redis-cli", "-p", str(port)], stdin=child, stdout=child, stderr=child, env=environment)
        os.close(child)
        self._read()

    def _read(self):
        text = b""
        while not (prompt := re.search(rf"(?:^|\n)({PROMPT})\Z".encode(), text)):
            assert select.select([self.terminal], [], [], 30 * harness.TIME_SCALE)[0], f"no prompt after {text!r}"
            text += os.read(self.terminal, 65536)
        self.prompt = prompt[1].decode()
        # redis-cli prints the elapsed time after a slow command.
        return re.sub(r"\n\(\d+\.\d+s\)\Z", "", text[: prompt.start()].decode())

    def run(self, command):
        os.write(self.terminal, command.encode() + b"\n")
        return self._read()

    def close(self):
        self.process.kill()
        self.process.wait()
        os.close(self.terminal)


def run_keyway_cli(cluster, command):
    meta = ",".join("%(host)s:%(port)d" % node for node in cluster.status()["meta"])
    args = shlex.split(command.replace(PROXY, f"127.0.0.1:{cluster.port}").replace(META, meta))
    assert os.path.basename(args[0]) == "keyway-cli", f"a transcript cannot run: {command}"
    environment = dict(os.environ, KEYWAY_META_SECRET=cluster.secret())
    return run_captured([harness.bin_path("keyway-cli"), *args[1:]], cwd=os.path.dirname(cluster.dir), env=environment).stdout


def replay(request, port, script, cluster=None):
    redis_cli = RedisCli(port)
    request.addfinalizer(redis_cli.close)
    for prompt, command, expected in script:
        if command == "redis-cli -p 7379":
            continue
        if prompt == "$ ":
            actual = run_keyway_cli(cluster, command)
        else:
            assert redis_cli.prompt.replace(f"127.0.0.1:{port}", PROXY) == prompt, f"wrong prompt before: {command}"
            actual = redis_cli.run(command)
        actual = actual.replace(f"127.0.0.1:{port}", PROXY)
        assert matches(expected, actual), f"{prompt}{command}\nThe page shows:\n{expected}\nThe output was:\n{actual}"


@pytest.mark.parametrize("page", [page for page in docs.pages() if steps(page)], ids=lambda page: str(page.relative_to(docs.REPO)))
def test_transcript(request, page):
    cluster = LocalCluster()
    request.addfinalizer(cluster.close)
    started = cluster.up()
    assert started.returncode == 0, started.stdout
    replay(request, cluster.port, steps(page), cluster)


@pytest.mark.core
def test_first_readme_example_needs_only_a_proxy(request):
    """The README promises that this example works in every setup. As a core test, it also runs on the newer servers."""
    cluster = harness.Cluster(3, 0)
    request.addfinalizer(cluster.stop)
    proxy = harness.Proxy(cluster)
    request.addfinalizer(proxy.stop)
    count = len(re.findall(rf"^(?:{PROMPT}|\$ )", docs.blocks(README, "console")[0].text, re.M))
    assert count >= 3
    replay(request, proxy.port, steps(README)[:count])


@pytest.mark.core
def test_wildcards():
    assert matches("(integer) ...\n", "(integer) 7")
    assert matches("a\n...\nd\n", "a\nb\nc\nd")
    assert not matches("(integer) ...\n", "(integer) 7\nOK")
    assert not matches("OK\n", "(error) ERR")

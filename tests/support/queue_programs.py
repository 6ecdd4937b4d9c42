"""Runs the producers and workers in tests/compat/backlog/, and counts what their jobs cost the nodes.

`PROGRAM enqueue PORT JOBS` adds jobs that are numbered from 0. `PROGRAM work PORT 0` prints the number of each job that it runs.
"""

import functools
import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import harness

INTERPRETERS = {".js": "node", ".php": "php", ".py": sys.executable, ".rb": "ruby"}
# Keyway sends these at a fixed rate, however many jobs run.
POLLING = ("acl", "auth", "cluster", "command", "config", "info", "ping", "replconf", "kw.lease", "kw.slots")
SEALS = ("kw.endmark", "kw.await", "kw.arrived", "kw.applied", "kw.delivered")  # they follow every write, wherever its keys are
TIMEOUT_S = 300


@functools.cache
def python_of(package):
    return str(Path(harness.newer_server(package)).with_name("python3"))


class Library(NamedTuple):
    title: str
    program: str
    arguments: tuple = ()
    family: str = None  # the name of the family that Keyway learns, if any
    package: str = None  # from conda-forge, with its own Python

    def argv(self, action, port, jobs=0):
        path = Path(harness.REPO, "tests/compat/backlog", self.program)
        interpreter = python_of(self.package) if self.package else INTERPRETERS[path.suffix]
        return [interpreter, str(path), action, str(port), str(jobs), *self.arguments]

    def enqueue(self, port, jobs):
        subprocess.run(self.argv("enqueue", port, jobs), check=True)


LIBRARIES = {
    "bullmq": Library("BullMQ", "bullmq_jobs.js", ("mail",), "bull:mail"),
    "rq": Library("RQ", "rq_jobs.py", (), "rq"),
    "arq": Library("arq", "arq_jobs.py", (), "arq", "arq-0.26"),
    "dramatiq": Library("Dramatiq (imitated)", "imitated_jobs.py", ("dramatiq",), "dramatiq"),
    "groupmq": Library("GroupMQ", "groupmq_jobs.js", ("mail",), "groupmq:mail"),
    "docket": Library("Docket", "docket_jobs.py", ("docket",), "docket", "docket-0.18"),
    "sidekiq-unique-jobs": Library("sidekiq-unique-jobs (imitated)", "imitated_jobs.py", ("sidekiq-unique-jobs",), "uniquejobs"),
    "laravel": Library("Laravel", "laravel_jobs.php", (), "queues:default"),
    "sidekiq": Library("Sidekiq", "sidekiq_jobs.rb", (), "queue"),
    "celery": Library("Celery", "celery_jobs.py", (), "unacked"),
    "resque": Library("Resque (imitated)", "imitated_jobs.py", ("resque",)),
}


def node_commands(nodes):
    """Returns how many commands the nodes have run, including those in scripts and transactions."""
    rows = [row for node in nodes for row in node.info("commandstats").items()]
    return sum(int(text.split(",")[0].removeprefix("calls=")) for name, text in rows if not name.removeprefix("cmdstat_").startswith(POLLING + SEALS))


class QueueWorker:
    """A context manager that runs a library's worker process."""

    def __init__(self, library, port):
        self.library, self.port, self.directory = library, port, Path(harness.temp_dir("worker"))

    def __enter__(self):
        with open(self.directory / "jobs", "ab") as out, open(self.directory / "errors", "ab") as err:
            self.process = harness.spawn(self.library.argv("work", self.port), out, err)
        return self

    def __exit__(self, *error):
        self.process.send_signal(signal.SIGCONT)
        harness.stop_process(self.process)

    def jobs(self):
        """Returns the numbers of the jobs that it has run, as bytes."""
        assert self.process.poll() is None, "the %s worker failed: %s" % (self.library.title, (self.directory / "errors").read_text()[-1000:])
        return (self.directory / "jobs").read_bytes().split()

    def wait_for(self, jobs):
        harness.wait_until(lambda: len(self.jobs()) >= jobs, TIMEOUT_S, "%d jobs of %s" % (jobs, self.library.title))

    def commands_per_job(self, nodes, jobs):
        """Adds that many jobs, and then runs about as many. The worker is suspended in between, so a backlog remains."""
        self.process.send_signal(signal.SIGSTOP)
        at_start, done = node_commands(nodes), len(self.jobs())
        self.library.enqueue(self.port, jobs)
        enqueued = node_commands(nodes)
        self.process.send_signal(signal.SIGCONT)
        self.wait_for(done + jobs)
        self.process.send_signal(signal.SIGSTOP)
        return (enqueued - at_start) / jobs + (node_commands(nodes) - enqueued) / (len(self.jobs()) - done)

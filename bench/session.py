"""One benchmark run: the servers and proxies that it has started, and the record that is saved as JSON.

Processes start on first use and stop when the session ends for any reason. The record is saved after each round, so an
interrupted run keeps its completed rounds.
"""

import argparse
import contextlib
import fnmatch
import json
import os
import resource
import sys

import generator
import harness
import measure
import targets

FILL_SECONDS = 120
SHOWN = ("per_second", "p99_us", "idle_bytes", "growth_mb", "key_cpu_us")  # in progress lines

EPILOG = """%s

Example of a proxy that needs a configuration file:
  ./dev bench proxies --peer 'other=/opt/other/bin/other {config}' --peer-config other=other.conf.in""" % targets.PLACEHOLDERS


def parser(name, description, rounds, json_name):
    """Returns a parser with the options that all benchmarks share."""
    arg_parser = argparse.ArgumentParser("./dev bench " + name, description=description, epilog=EPILOG,
                                    formatter_class=argparse.RawDescriptionHelpFormatter)
    arg_parser.add_argument("--rounds", type=int, default=rounds, help="Run this many rounds (default: %(default)s)")
    arg_parser.add_argument("--quick", action="store_true", help="Use short runs and small data sets (results are not representative)")
    arg_parser.add_argument("--only", metavar="NAME,...", default="", help="Run only these workloads; patterns such as `get*` are allowed")
    arg_parser.add_argument("--targets", metavar="NAME,...", default="",
                       help="Measure only these targets: direct, floor, keyway, defaults, nutcracker, haproxy, or a --peer name")
    arg_parser.add_argument("--workers", type=int, default=1, help="Use this many worker threads in each proxy that supports them (default: %(default)s)")
    arg_parser.add_argument("--peer", action="append", default=[], metavar="NAME=COMMAND", help="Also measure the proxy that this command starts (see the placeholders below)")
    arg_parser.add_argument("--peer-config", action="append", default=[], metavar="NAME=FILE",
                       help="Generate that proxy's configuration file from this template")
    arg_parser.add_argument("--json", default=os.path.join(harness.REPO, "build", json_name), help="Save the samples to this file (default: %(default)s)")
    return arg_parser


def assignment(text):
    name, equals, value = text.partition("=")
    if not equals or not name or not value:
        raise SystemExit("bench: Expected NAME=VALUE, got '%s'." % text)
    return name, value


def peers(options):
    """Returns the target kinds that --peer and --peer-config define."""
    configs = {}
    for text in options.peer_config:
        name, path = assignment(text)
        with open(path) as f:
            configs[name] = f.read()
    kinds = [targets.Kind(name, "", command, configs.pop(name, None)) for name, command in map(assignment, options.peer)]
    if configs:
        raise SystemExit("bench: --peer-config requires a matching --peer for '%s'." % ", ".join(configs))
    return kinds


def selected_kinds(options, builtin):
    kinds = builtin + peers(options)
    if len({kind.name for kind in kinds}) < len(kinds):
        raise SystemExit("bench: Target names must be unique: %s" % ", ".join(kind.name for kind in kinds))
    if not options.targets:
        return kinds
    wanted = options.targets.split(",")
    unknown = set(wanted) - {kind.name for kind in kinds}
    if unknown:
        raise SystemExit("bench: Unknown target '%s'. Choose from: %s" % (", ".join(unknown), ", ".join(kind.name for kind in kinds)))
    return [kind for kind in kinds if kind.name in wanted]


def selected_rows(rows, only):
    """Returns the workloads that match --only, or all of them."""
    patterns = [item for item in only.split(",") if item]
    for pattern in patterns:
        if not fnmatch.filter([row.name for row in rows], pattern):
            raise SystemExit("bench: Unknown workload '%s'. Choose from: %s" % (pattern, " ".join(row.name for row in rows)))
    return [row for row in rows if not patterns or any(fnmatch.fnmatch(row.name, pattern) for pattern in patterns)]


def raise_limit():
    """Raises the file descriptor limit to the hard limit, and returns it."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    return hard_limit


class Session:
    def __init__(self, name, options, kinds):
        self.options, self.kinds = options, kinds
        self.descriptors = raise_limit()
        self.record = {"kind": name, "facts": measure.host_info(), "options": vars(options), "rounds": 0, "targets": {},
                       "workloads": [], "samples": {}, "ended": []}
        self._stack = contextlib.ExitStack()
        self._backends, self._targets = {}, {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stack.close()

    def describe_rows(self, rows):
        self.record["workloads"] = [{"name": row.name, "title": row.title} for row in rows]

    def backend(self, kind):
        if kind.backend not in self._backends:
            self._backends[kind.backend] = targets.start_backend(kind.backend, self._stack)
        return self._backends[kind.backend]

    def fresh(self, kind, workers, reply=None):
        """Starts a dedicated target. Use it as a context manager."""
        return targets.Target(kind, self.backend(kind), workers, reply)

    def target(self, kind, workers=None, reply=None):
        """Returns the shared target of a kind, restarting it if it has exited. `reply` is the reply size for FLOOR."""
        key = kind.name, workers or self.options.workers, reply
        if key not in self._targets:
            self._targets[key] = self._stack.enter_context(self.fresh(*((kind,) + key[1:])))
            self.record["targets"].setdefault(kind.name, self._targets[key].describe())
        elif not self._targets[key].alive():
            self.record["ended"].append(kind.name)
            self._targets[key].start()
        return self._targets[key]

    def add(self, workload, target_name, sample):
        self.record["samples"].setdefault(workload, {}).setdefault(target_name, []).append(sample)

    def end_round(self):
        self.record["rounds"] += 1
        write_json(self.record, self.options.json)


def fill_for(target, load_args):
    """Ensures that the backend holds exactly the data that these bench_load arguments create. '' means no data."""
    backend = target.backend
    if backend.holds == load_args or not backend.nodes:
        return
    backend.flush()
    if load_args:
        generator.run(target.load_args(), load_args.split() + ["--fill", "--requests", 1], FILL_SECONDS)
    backend.holds = load_args


def load_scripts(target):
    """Loads the evalsha workload's script on every server, because some proxies do not forward SCRIPT LOAD.

    It also loads it through the proxy, because Keyway runs only the scripts that it has seen.
    """
    for args in (*target.backend.each_load_args(), target.port_args()):
        generator.run(args, ["--workload", "evalsha", "--requests", 1])


def load_sample(target, load_args, seconds=0.0):
    """Runs bench_load once and adds the CPU time of the proxy and servers, excluding connection setup and warm-up."""
    watched = target.pids + target.backend.pids
    with measure.ExternalLoad(watched) as others:
        sample = generator.run(target.load_args(), load_args + ["--watch", ",".join(map(str, watched))], seconds)
    sample["others_share"] = round(others.share, 3)
    spent = sample.pop("watched_cpu_seconds")
    if target.pids:
        sample["proxy_cpu"] = sum(spent[: len(target.pids)])
    if target.backend.pids:
        sample["redis_cpu"] = sum(spent[len(target.pids) :])
    if sample["errors"]:
        sample["refused"] = "%d errors in %d requests, starting with: %s" % (sample["errors"], sample["requests"], sample["first_error"])
    return sample


def deliveries(sample, subscribers):
    """Converts a fan-out sample so that it counts delivered messages instead of requests."""
    sample["published"] = sample["requests"]
    sample["requests"] *= subscribers
    sample["per_second"] *= subscribers
    return sample


def attempt(take_sample, *args):
    """Returns a sample. If the measurement fails, the sample contains only the reason."""
    try:
        return take_sample(*args)
    except (generator.LoadFailed, harness.ConnectionClosed, harness.ReplyError, OSError, AssertionError) as e:
        return {"refused": " ".join(str(e).split())[:300]}


def show(row, kind, sample):
    """Prints a progress line to standard error. Standard output is reserved for the tables."""
    parts = ["%s %.4g" % (name, sample[name]) for name in SHOWN if name in sample]
    if sample.get("requests") and "proxy_cpu" in sample:
        parts.append("proxy %.2f s/million" % (sample["proxy_cpu"] * 1e6 / sample["requests"]))
    print("    %-12s %-12s %s" % (row.name, kind.name, sample.get("refused") or ", ".join(parts)), file=sys.stderr)


def write_json(record, path):
    directory = os.path.dirname(path)
    if directory:
        os.makedirs(directory, exist_ok=True)
    with open(path + ".new", "w") as f:
        json.dump(record, f, indent=1)
        f.write("\n")
    os.replace(path + ".new", path)

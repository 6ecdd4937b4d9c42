"""`./dev bench large`: measures a large leaderboard, a busy stream, a channel with many subscribers, a huge value and a
large MGET. Each runs through Keyway and, where the comparison is meaningful, directly against the nodes.
"""

import sys
import time

import generator
import long_requests
import preflight
import session
import table
import targets

DESCRIPTION = """Compare Keyway with direct access on large data: leaderboards of 1 and 5 million members, one busy stream,
1,000 subscribers, a 512 MB value, and MGET of up to 100,000 keys. Prints Markdown tables and saves every sample as JSON."""


class Row:
    """A workload. `sample(target)` takes one sample. If `without_proxy` is set, direct access is measured too."""

    def __init__(self, name, title, sample, without_proxy=True):
        self.name, self.title, self.sample, self.without_proxy = name, title, sample, without_proxy


def board(members, rate, seconds):
    """Fills a leaderboard, then sends ZINCRBY, ZREVRANK, ZREVRANGE and ZSCORE at a fixed rate (open loop)."""
    args = "--workload leaderboard --boards 1 --keys {}".format(members).split()

    def sample(target):
        target.backend.flush()
        began = time.monotonic()
        generator.run(target.port_args(), args + ["--fill", "--requests", 1], session.FILL_SECONDS)
        filled = time.monotonic() - began
        result = session.load_sample(target, args + ["--warmup", rate // 10, "--rate", rate, "--seconds", seconds], seconds)
        return {**result, "fill_per_second": members / filled}

    return sample


def load(args, seconds):
    """Runs a workload on an empty cluster."""
    args = args.split() + ["--warmup", 1000, "--seconds", seconds]

    def sample(target):
        target.backend.flush()
        return session.load_sample(target, args, seconds)

    return sample


def fanout(subscribers, seconds):
    args = ["--workload", "fanout", "--warmup", 50, "--seconds", seconds, "--subscribers", subscribers]

    def sample(target):
        return session.deliveries(session.load_sample(target, args, seconds), subscribers)

    return sample


def value(megabytes):
    def sample(target):
        target.backend.flush()
        return long_requests.one_value(target, megabytes)

    return sample


def mget(keys, total):
    def sample(target):
        if target.backend.holds != "mget":
            target.backend.flush()
            long_requests.write_keys(target, total)
            target.backend.holds = "mget"
        return long_requests.many_keys(target, keys, max(1, 3 * total // keys))

    return sample


def workloads(quick):
    """Returns the workloads. --quick reduces their size by a factor of up to 100."""
    part = 100 if quick else 1
    seconds = 0.3 if quick else 3
    members = [1000000 // part, 5000000 // part]
    max_keys = 10000 if quick else 100000
    rate = 2000
    megabytes = 512 // (32 if quick else 1)
    rows = [
        Row("board-%dm" % millions, "Leaderboard, {:,} members, {:,} requests/s".format(count, rate), board(count, rate, seconds))
        for millions, count in zip((1, 5), members)
    ]
    rows += [
        Row("xadd", "XADD to one stream, pipeline 32", load("--workload xadd --pipeline 32 --keys 1", seconds)),
        Row("fanout-1000", "PUBLISH to 1,000 subscribers, messages delivered", fanout(1000, seconds)),
        Row("value-512m", "SET and GET of a %d MB value" % megabytes, value(megabytes), without_proxy=False),
    ]
    for name, keys in (("mget-1000", max_keys // 100), ("mget-10000", max_keys // 10), ("mget-100000", max_keys)):
        keys = max(1000, keys)
        rows.append(Row(name, "MGET of {:,} keys".format(keys), mget(keys, max_keys), without_proxy=False))
    return rows


def main(args):
    options = session.parser("large", DESCRIPTION, 3, "bench-large.json").parse_args(args)
    rows = session.selected_rows(workloads(options.quick), options.only)
    kinds = session.selected_kinds(options, [kind for kind in targets.BUILTIN if kind.name in ("direct", "keyway")])
    preflight.end()
    with session.Session("large", options, kinds) as run:
        run.describe_rows(rows)
        for number in range(options.rounds):
            print("round %d of %d" % (number + 1, options.rounds), file=sys.stderr)
            for row in rows:
                for kind in run.kinds:
                    if kind is not targets.DIRECT or row.without_proxy:
                        sample = session.attempt(lambda: row.sample(run.target(kind)))
                        run.add(row.name, kind.name, sample)
                        session.show(row, kind, sample)
            run.end_round()
        print(table.render(run.record))

"""`./dev bench meta`: compares the metadata service with etcd, using three nodes of each on the same host and disk.

The services alternate within each workload, so that noise on the host affects both.
"""

import argparse
import os
import sys

import harness
import meta_rows
import meta_services
import meta_table
import preflight
import session

DESCRIPTION = """Compare keyway-meta with etcd, using three nodes of each on this host. Prints a Markdown table with the goals
and saves every sample as JSON."""
JSON = os.path.join(harness.REPO, "build", "bench-meta.json")
SHOWN = ("per_second", "p50_us", "p99_us", "sent_max_us", "push_max_ms", "used_mb", "snapshot_s", "stall_ms")


def parse(args):
    parser = argparse.ArgumentParser("./dev bench meta", description=DESCRIPTION)
    parser.add_argument("--rounds", type=positive, default=3, help="Run this many rounds (default: %(default)s)")
    parser.add_argument("--quick", action="store_true", help="Use short runs and small data sets (results are not representative)")
    parser.add_argument("--only", metavar="NAME,...", default="", help="Run only these workloads; patterns such as `put*` are allowed")
    parser.add_argument("--services", metavar="NAME,...", default="", help="Measure only these services: %s" % ", ".join(meta_services.SERVICES))
    parser.add_argument("--seconds", type=float, help="Run each measurement for this many seconds (default: 5, or 0.5 with --quick)")
    parser.add_argument("--kills", type=positive, help="Kill the leader this many times in total (default: 20, or 2 with --quick)")
    parser.add_argument("--json", default=JSON, help="Save the samples to this file (default: %(default)s)")
    parser.add_argument("--list", action="store_true", help="List the workloads and exit")
    options = parser.parse_args(args)
    if unknown := set(options.services.split(",")) - {"", *meta_services.SERVICES}:
        raise SystemExit("bench: Unknown service '%s'. Choose from: %s" % (", ".join(sorted(unknown)), ", ".join(meta_services.SERVICES)))
    options.seconds = options.seconds or (0.5 if options.quick else 5.0)
    options.kills = options.kills or (2 if options.quick else 20)
    return options


def positive(text):
    value = int(text)
    if value < 1:
        raise ValueError
    return value


def selected_services(options):
    """Returns the services in --services. The default is all of them, but etcd is skipped with a warning if it is
    missing.
    """
    known = meta_services.SERVICES
    wanted = [name for name in options.services.split(",") if name]
    chosen = [service for name, service in known.items() if name in wanted or not wanted]
    if meta_services.Etcd not in chosen or meta_services.Etcd.installed():
        return chosen
    if wanted:
        raise SystemExit("bench: etcd is not installed. Run `apt install etcd-server`.")
    print("bench: etcd is not installed, so only Keyway is measured. Install etcd-server to compare.", file=sys.stderr)
    return [service for service in chosen if service is not meta_services.Etcd]


class Run(session.Session):
    """A session that starts each service on first use and stops all of them at the end."""

    def __init__(self, options, classes):
        super().__init__("meta", options, classes)
        self._services = {}
        for service in classes:
            self.record["targets"][service.name] = {"version": service.version(), "note": service.note}

    def service(self, service_class):
        if service_class not in self._services:
            service = service_class()
            self._stack.callback(service.close)
            self._services[service_class] = service
        return self._services[service_class]


def take_sample(run, row, service_class):
    return row.sample(service_class if row.dedicated else run.service(service_class))


def show(row, service_class, sample):
    parts = ["%s %.4g" % (name, sample[name]) for name in SHOWN if name in sample]
    if "gaps_ms" in sample:
        parts.append("gaps " + " ".join("%.0f" % gap for gap in sample["gaps_ms"]) + " ms")
    print("    %-14s %-8s %s" % (row.name, service_class.name, sample.get("refused") or ", ".join(parts)), file=sys.stderr)


def run_round(run, rows, number):
    for row in rows:
        classes = [service for service in run.kinds if row.compare_etcd or service is meta_services.Keyway]
        # Rotate the order, so that no service always runs first.
        first = number % len(classes) if classes else 0
        for service_class in classes[first:] + classes[:first]:
            sample = session.attempt(take_sample, run, row, service_class)
            run.add(row.name, service_class.name, sample)
            show(row, service_class, sample)
    run.end_round()


def main(args):
    options = parse(args)
    rows = session.selected_rows(meta_rows.workloads(options), options.only)
    if options.list:
        for row in rows:
            print("%-14s %s" % (row.name, row.title))
        return
    preflight.end()
    if not os.access(harness.bin_path("bench_meta"), os.X_OK):
        raise SystemExit("bench: Cannot find %s. Install libnghttp2-dev and rebuild." % harness.bin_path("bench_meta"))
    with Run(options, selected_services(options)) as run:
        run.describe_rows(rows)
        for number in range(options.rounds):
            print("round %d of %d" % (number + 1, options.rounds), file=sys.stderr)
            run_round(run, rows, number)
        print(meta_table.render(run.record))

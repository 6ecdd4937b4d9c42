"""Runs bench_meta, the load generator for metadata services, in the foreground or background."""

import json
import subprocess

import generator
import harness


def command(args):
    return [harness.bin_path("bench_meta")] + [str(arg) for arg in args]


def common_args(service, nodes, workload, *more):
    """Returns the arguments that every run needs, followed by `more`."""
    args = ["--protocol", service.protocol, "--targets", ",".join(node.addr for node in nodes), "--workload", workload]
    if service.secret:
        args += ["--secret", service.secret]
    return args + list(more)


def result(code, out, err):
    lines = out.strip().splitlines()
    if code != 0 or not lines:
        raise generator.LoadFailed(generator.last_line(err).replace("bench_meta: ", "", 1) or "exit code %d" % code)
    return json.loads(lines[-1])


def run(args, seconds=0.0):
    """Runs the generator to completion and returns its JSON output."""
    try:
        done = subprocess.run(command(args), stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=seconds + generator.MARGIN)
    except subprocess.TimeoutExpired:
        raise generator.LoadFailed("timed out after %ds" % (seconds + generator.MARGIN))
    return result(done.returncode, done.stdout, done.stderr)


class Running:
    """Runs the generator in the background during a with block. `result` is set when the block ends."""

    def __init__(self, args):
        self.args = args

    def __enter__(self):
        self.proc = subprocess.Popen(command(self.args), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                                     stderr=subprocess.PIPE, text=True)
        return self

    def __exit__(self, kind, *_):
        if kind is not None:
            self.proc.kill()
        out, err = self.proc.communicate(timeout=generator.MARGIN)
        if kind is None:
            self.result = result(self.proc.returncode, out, err)

#!/usr/bin/python3
"""Builds and runs the Keyway image with Podman, in a store of its own under build-container/.

The options suit a sandboxed host without overlay mounts or a container network. The base image is built once with
mmdebstrap from this host's Debian mirror, so no registry is needed. Run as a program, this file is `podman` with those options:

    ./dev release --podman tests/containers/podman.py --base localhost/base:trixie

Environment:
    KEYWAY_IMAGE_RELEASE   Debian release of the base image (default: trixie)
    KEYWAY_IMAGE_REUSE=1   Keep the image of the previous run instead of building it again
"""

import functools
import os
import resource
import shutil
import subprocess
import sys
import unittest

if __name__ == "__main__":
    sys.path += [os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", name) for name in ("support", "hosts")]

import harness
import hosts
import previous_release

STATE = os.path.join(harness.REPO, "build-container")
RELEASE = os.environ.get("KEYWAY_IMAGE_RELEASE", "trixie")
BASE = "localhost/base:" + RELEASE
# The path of `runroot` is limited to 50 characters.
PODMAN = ["podman", "--root", STATE + "/store", "--runroot", "/run/keyway-test-%x" % harness.slot_of(STATE)]
PODMAN += ["--storage-driver", "vfs", "--runtime", "runc", "--cgroup-manager", "cgroupfs", "--events-backend", "none"]


def _ulimit(name, which):
    hard = resource.getrlimit(which)[1]
    limit = 16384 if hard == resource.RLIM_INFINITY else min(hard, 16384)
    return ["--ulimit", "%s=%d:%d" % (name, limit, limit)]


# Podman's defaults exceed what a sandbox may grant.
ULIMITS = _ulimit("nofile", resource.RLIMIT_NOFILE) + _ulimit("nproc", resource.RLIMIT_NPROC)
BUILD_OPTIONS = ["--layers=false", "--network", "host", *ULIMITS]


def call(*args):
    return subprocess.run([*PODMAN, *args], stdin=subprocess.DEVNULL, capture_output=True, text=True)


def run(*args):
    """Runs a Podman command that must succeed, and returns its output."""
    done = call(*args)
    assert done.returncode == 0, "podman %s: %s%s" % (" ".join(args), done.stdout[-3000:], done.stderr[-3000:])
    return done.stdout.strip()


@functools.cache
def prepare():
    """Builds the base image if necessary. Returns why containers cannot run here, or None."""
    if os.geteuid() != 0:
        return "the container tests need root"
    for program in ("podman", "runc", "mmdebstrap"):
        if not shutil.which(program):
            return program + " is not installed"
    os.makedirs(STATE, exist_ok=True)
    probe = call("info")
    if probe.returncode == 0 and call("image", "exists", BASE).returncode != 0:
        archive = os.path.join(STATE, "base.tar")
        source = "deb %s %s main" % (hosts.mirror()[0], RELEASE)
        slim = ["--dpkgopt=path-exclude=/usr/share/%s/*" % name for name in ("man", "locale", "doc")]
        slim.append("--dpkgopt=path-include=/usr/share/doc/*/copyright")  # as in Debian's slim images
        subprocess.run(["mmdebstrap", "--quiet", "--mode=root", "--variant=minbase", *slim, RELEASE, archive, source], check=True)
        run("import", archive, BASE)
        os.remove(archive)
    if probe.returncode == 0:
        probe = call("run", "--rm", "--network", "host", *ULIMITS, BASE, "true")
    return None if probe.returncode == 0 else "Podman cannot run containers here: " + probe.stderr.strip()[-300:]


@functools.cache
def image(server="redis"):
    """Builds the Containerfile with these arguments, and returns the image's name. Skips the test if it cannot."""
    if prepare():
        raise unittest.SkipTest(prepare())
    name = "localhost/keyway:%s-%s" % (RELEASE, server)
    if not (os.environ.get("KEYWAY_IMAGE_REUSE") and call("image", "exists", name).returncode == 0):
        arguments = ["--build-arg=" + text for text in ("BASE=" + BASE, "SERVER=" + server)]
        run("build", *BUILD_OPTIONS, *arguments, "-f", os.path.join(harness.REPO, "deploy/Containerfile"), "-t", name, harness.REPO)
        run("image", "prune", "--force")
    return name


@functools.cache
def previous_image():
    """Builds the previous release's own Containerfile with its packages, and returns the image's name."""
    if prepare():
        raise unittest.SkipTest(prepare())
    name, source = "localhost/keyway:%s-previous" % RELEASE, previous_release.SOURCE
    if call("image", "exists", name).returncode != 0:
        previous_release.build()
        run("build", *BUILD_OPTIONS, "--build-arg=BASE=" + BASE, "--build-arg=PACKAGES=prebuilt", "-t", name, str(source))
        run("image", "prune", "--force")
    return name


class Container:
    """A detached container, which is removed when the test class ends."""

    def __init__(self, *args):
        self.id = run("run", "--detach", *ULIMITS, *args)
        harness.add_cleanup(self.remove)

    def state(self, field):
        return run("inspect", "--format", "{{.State.%s}}" % field, self.id)

    def logs(self):
        """Returns the standard output."""
        return run("logs", self.id)

    def stop(self):
        """Sends SIGTERM, and returns the exit status."""
        run("stop", "--time", "120", self.id)
        return int(self.state("ExitCode"))

    def remove(self):
        call("rm", "--force", "--time", "0", "--volumes", self.id)


if __name__ == "__main__":
    if prepare():
        sys.exit(prepare())
    extra = BUILD_OPTIONS if sys.argv[1:2] == ["build"] else []
    os.execvp(PODMAN[0], [*PODMAN, *sys.argv[1:2], *extra, *sys.argv[2:]])

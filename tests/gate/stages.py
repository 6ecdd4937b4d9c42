"""The stages of the release gate, of the deployment tests and of the rotation.

A stage is a list of shell commands, which get a random seed in KEYWAY_TEST_SEED. `--part K/N` selects a part of the tests
that the other arguments select. test_gate.py checks that every test is in CI or in a stage, and that every path matches a
file.
"""

import dataclasses

GATE, DEPLOYMENT, ROTATION = "gate", "deployment", "rotation"


@dataclasses.dataclass
class Stage:
    name: str
    kind: str
    about: str
    paths: list  # Git pathspecs. A result belongs to a hash of these files.
    commands: list
    strict: bool = False  # Every failure is a finding, because the stage runs only checkers or compilers.
    idle: bool = False  # The stage gets only CPU time that nothing else wants.


# Lists of stages, in the order in which they run. The stages of one list run at the same time.
GROUPS = []

# The product is whatever is not listed here, so a new directory cannot be forgotten.
NOT_PRODUCT = ["tests/", "bench/", "docs/", "findings/", "*.md", ".*", "dev", "mkdocs.yml", "pytest.ini"]
INSTALLERS = ["ansible/", "deploy/", "Containerfile"]
RELEASED = [":(exclude)" + path for path in NOT_PRODUCT]
PRODUCT = RELEASED + [":(exclude)" + path for path in INSTALLERS]

PACKAGING = ["cmake/package/", "cmake/package.cmake", "cmake/install.cmake", "cmake/static_libraries.cmake", ":(exclude)*.md"]
ANSIBLE = [*PACKAGING, "ansible/", "tests/hosts/"]
CONTAINERS = [*PACKAGING, "Containerfile", "deploy/", "tests/containers/"]

TEST = "./dev test packaged"
ORDINARY = "not (timing or slow or packages or optimized or releases)"
CHAOS = "tests/chaos/test_chaos.py"
LINK_FAULTS = "tests/chaos/test_link_faults.py"
PLANNED = "tests/integration/failover/test_planned_failover.py"
IMAGE = "tests/containers/test_image.py"
PORTABLE = "tests/build/test_portable.py"
ARM64 = "tests/tools/arm64.sh"
# The tests of atomic migration choose their own servers, so another server would only repeat them.
MIGRATION = "tests/integration/migration --ignore tests/integration/migration/test_atomic_migration.py"
RANDOMIZED = "$(grep -rlw --include='test_*.py' SIZE tests/integration)"


def link_faults(seconds):
    """Returns a command for each of three servers."""
    return [f"KEYWAY_TEST_SECONDS={seconds} {TEST} {server} {LINK_FAULTS} -s" for server in ("redis-7.0", "redis-8.8", "valkey-9.1")]


def gate(name, about, *commands, paths=PRODUCT, **options):
    return Stage(name, GATE, about, paths, commands, **options)


def together(*stages):
    GROUPS.append(stages)


def add(kind, name, about, paths, *commands, parts=1, **options):
    """Adds a stage that runs alone. With `parts`, adds NAME-1 to NAME-N, each of which runs a part of every command's tests."""
    if parts == 1:
        together(Stage(name, kind, about, paths, commands, **options))
        return
    for part in range(1, parts + 1):
        together(Stage(f"{name}-{part}", kind, about, paths, [f"{command} --part {part}/{parts}" for command in commands], **options))


def deployment(name, about, paths, *commands, **options):
    add(DEPLOYMENT, name, about, paths, *commands, **options)


def playbook_steps(name, about, file, *groups):
    """Adds a stage for each group of the playbook steps in a file. Every group starts with the installation."""
    for number, steps in enumerate(groups, 1):
        deployment(f"{name}-{number}", about, ANSIBLE, f"{TEST} {file} -k '{' or '.join(['install', *steps.split()])}'")


def rotation(name, about, *commands, **options):
    add(ROTATION, name, about, PRODUCT, *commands, **options)


# ---- The gate. It may take two hours on two cores. If it grows longer, move a stage to the rotation.

together(gate("unit", "Unit tests and static checks", f"{TEST} unit", strict=True))
together(
    *(gate(f"faults-{server}", "Every fault, with the default settings", f"{TEST} {CHAOS} -s -k 'test_every_fault and {server}'", strict=True)
      for server in ("default", "redis-8.8", "valkey-9.1")),
    gate("sanitizer-builds", "ASan and TSan builds without warnings", "./dev test asan build", "./dev test tsan build", strict=True, idle=True),
)  # fmt: skip
together(
    gate("ordinary", "All ordinary tests", f"{TEST} -n auto -m '{ORDINARY}'"),
    gate("valkey", "Failover and migration on Valkey 9.1", f"{TEST} valkey-9.1 tests/integration/failover {MIGRATION} -n auto -m '{ORDINARY}'"),
    gate("simulators", "Raft, failover, migration and transactions", f"{TEST} simulations", strict=True, idle=True),
)
together(
    gate("asan", "The core tests on Valkey 9.1 under ASan", "./dev test asan valkey-9.1 core"),
    gate("three-hosts", "The Ansible collection on three hosts", f"{TEST} tests/hosts/test_three_hosts.py", paths=RELEASED),
    gate("demo-image", "The packages, and the image's demo", f"{TEST} tests/build/test_packages.py {IMAGE} -k 'test_packages or demo_cluster'", paths=RELEASED),
    gate("tcl", "The Tcl test suite of Redis 7.0", f"{TEST} tcl", strict=True),
    gate("link-faults", "Migrations and family changes with lost commands", *link_faults(150), strict=True),
)
together(
    gate("tsan", "Tests with threads under TSan", "./dev test tsan unit", "./dev test tsan -n auto --dist=load -m 'tsan and not (release_only or slow)'"),
    gate("sweep", "Every command across slots on Redis 8.8", f"{TEST} redis-8.8 sweep", strict=True),
)
together(gate("planned-failovers", "100 planned failovers under an application", f"{TEST} {PLANNED} -s -m slow", strict=True))
together(gate("timing", "Upper bounds on elapsed time", f"{TEST} --ignore {CHAOS} -n 2 -m 'timing and not (slow or packages or releases)'"))

# ---- The deployment tests, which run when their own files change.

deployment("packages", "The main playbooks on six hosts", ANSIBLE, f"{TEST} -m 'packages and not slow'")
playbook_steps("playbooks", "The other playbooks on six hosts", "tests/hosts/test_playbooks.py",
               "check_mode second_run interrupted",
               "add_shard partitioned failover_drill virtual_ip",
               "backup restore import_standalone attach_running",
               "backup rotate_credentials enable_tls")  # fmt: skip
playbook_steps("playbook-faults", "Playbooks that fail or are killed", "tests/hosts/test_faults.py",
               "changed_credentials harmful_arguments no_replica no_other_copy no_spare roll_back rolls_back",
               "slow_load config_rewrite valkey_from killed_before",
               "converges_site converges_rotate converges_status",
               "converges_backup converges_import converges_attach",
               "converges_scale",
               "converges_upgrade")  # fmt: skip
deployment("scaling", "Scaling out and in with large, busy keys", ANSIBLE, f"{TEST} tests/hosts/test_scaling.py")
deployment("reboot", "Rolling reboots with TLS under load", [*ANSIBLE, "cli/manage/host.c", "meta/hosts/", "proxy/drain/"],
           f"{TEST} tests/hosts/test_reboot.py")  # fmt: skip
deployment("lifecycle", "The archive, an upgrade and the routine playbooks, with TLS", ANSIBLE, f"{TEST} tests/hosts/test_lifecycle.py")
deployment("manual-setup", "The guide to a setup with systemd", ["cmake/package/", "docs/deploy/systemd.md", "tests/hosts/test_manual_setup.py"],
           f"{TEST} tests/hosts/test_manual_setup.py -m slow")  # fmt: skip
deployment("image", "The other variants of the image", CONTAINERS, f"{TEST} {IMAGE} -k 'not demo_cluster'")
deployment("kubernetes", "The Helm chart on Kubernetes", CONTAINERS, f"{TEST} tests/containers/test_kubernetes.py", parts=4)
deployment("install", "cmake --install and ./dev release", ["CMakeLists.txt", "cmake/", "Containerfile", "tests/tools/release.sh"],
           "./dev test tests/build/test_install.py tests/build/test_release.py -m slow")  # fmt: skip
deployment("portable", "arm64 under QEMU, glibc 2.34, RPMs and apt", ["cmake/", ARM64, "tests/tools/apt_repository.sh", PORTABLE],
           f"{ARM64} package -DKEYWAY_TESTS=ON -DKEYWAY_WERROR=ON", f"{ARM64} test", f"{TEST} {PORTABLE}")  # fmt: skip
deployment("debian", "The README on Debian 13, with sudo", ["dev", "tests/tools/packages.sh", "tests/tools/build.sh", "tests/tools/fresh_debian.py"],
           "./dev test tests/build/test_fresh_debian.py -s")  # fmt: skip
deployment("models", "The protocol models", ["tests/models/"], f"{TEST} models", strict=True)
deployment("tidy", "clang-tidy on all sources", [".clang-tidy"], "./dev lint", strict=True)

# ---- The rotation, which blocks nothing.

rotation("large", "Data of real size, and other slow tests", f"{TEST} --ignore {CHAOS} --ignore {PLANNED} --ignore tests/build -m 'slow and not packages'", parts=3)
rotation("releases", "The sweep and a failover on every release", f"{TEST} -n 2 -m releases")
rotation("events", "Ordinary events, next to Redis Cluster", "./dev bench events")
rotation("busy-host", "The core tests next to 20 busy processes", f"KEYWAY_TEST_BUSY=20 {TEST} core", f"{TEST} {CHAOS} -k test_overload")
rotation("cost", "Instructions and system calls per request", "./dev test optimized -n auto -m 'optimized and not (timing or slow)'")
rotation("redis-8.8", "The core and migration tests on Redis 8.8", f"{TEST} redis-8.8 core", f"{TEST} redis-8.8 {MIGRATION} -n auto -m 'not core and {ORDINARY}'")
rotation("asan-marked", "Unit tests, long and marked tests under ASan", "./dev test asan unit",
         "./dev test asan -n auto -m '(asan or long and not (once or timing)) and not (release_only or slow)'")  # fmt: skip
rotation("random", "Randomized tests with larger inputs", f"KEYWAY_TEST_SIZE=4 {TEST} {RANDOMIZED} -n auto -m '{ORDINARY}'", parts=2)
rotation("fuzz", "One minute of each fuzz target", "./dev test fuzz", strict=True)
rotation("durable", "Every fault during durable moves and transactions", f"{TEST} {CHAOS} -s -k test_durable_writes", strict=True)
rotation("link-faults-long", "Migrations and family changes with lost commands", *link_faults(480), strict=True)

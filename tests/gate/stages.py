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
    paths: list  # Git pathspecs. The stage is due when one of these files changes.
    commands: list
    idle: bool = False  # The stage gets only CPU time that nothing else wants.


# Lists of stages, in the order in which they run. The stages of one list run at the same time.
GROUPS = []


def without(*paths):
    return [":(exclude)" + path for path in paths]


# Everything that a fix can change.
CODE = without("*.md", "tests/gate/results.json")
# The product is whatever is not listed here, so a new directory cannot be forgotten.
PRODUCT = without("tests/", "tools/", "bench/", "docs/", "*.md", ".*", "dev", "pytest.ini",
                  "ansible/", "deploy/", "examples/")  # fmt: skip

# The areas of the product. A stage lists those that it is meant to test, not all that it runs.
MODULE_FEATURES = ["module/families/", "module/health/", "module/keyspace/", "module/marks/", "module/migration/", "module/proxies/",
                   "module/streams/"]  # fmt: skip
MODULE_CORE = [":(glob)module/*", *MODULE_FEATURES, "module/filter/", "module/lib/", "module/server/"]
TRANSACTIONS = ["cluster/batch/", "module/batch/", "proxy/batch/", "cluster/txn/", "module/txn/", "proxy/txn/"]
SCRIPTS = ["lua/", "proxy/scripting/"]
FAILOVER = ["cluster/failover/", "cluster/nodes/", "meta/failover/", "meta/leader/", "meta/maintenance/", "meta/topology/", "module/lease/"]
SLOT_MOVES = ["cluster/migration/", "meta/migration/", "module/mover/", "module/parts/"]
CONSENSUS = ["raft/", "meta/machine/", "meta/state/"]
LOCKS = ["meta/locks/", "proxy/locks/"]
ROUTING = ["cluster/discovery/", "cluster/topology/", "proxy/meta/", "proxy/order/", "proxy/request/", "proxy/upstream/"]
COMMANDS = ["cluster/catalog/", "proxy/commands/", "proxy/dispatch/", "proxy/multi/"]
THREADS = ["base/", "raft/", ":(glob)proxy/*", "proxy/core/", "proxy/restart/"]
MEMORY = ["base/", "module/lib/", "proxy/core/", "proxy/order/", "proxy/request/", "proxy/session/", "proxy/upstream/"]
NODE_CHANGES = [*FAILOVER, *SLOT_MOVES, *MODULE_CORE, "base/safety_times.h", "lua/scripts/"]

PACKAGING = ["cmake/package/", "cmake/package.cmake", "cmake/install.cmake", "cmake/static_libraries.cmake", "deploy/monitoring/", ":(exclude)*.md"]
ANSIBLE = [*PACKAGING, "ansible/", "tests/hosts/"]
CONTAINERS = [*PACKAGING, "deploy/", "tests/containers/"]

TEST = "./dev test packaged"
ORDINARY = "not (timing or slow or packages or optimized or releases)"
CHAOS = "tests/chaos/test_chaos.py"
LINK_FAULTS = "tests/chaos/test_link_faults.py"
PLANNED = "tests/integration/failover/test_planned_failover.py"
HISTORIES = "tests/integration/txn/test_strict_histories.py"
IMAGE = "tests/containers/test_image.py"
PORTABLE = "tests/build/test_portable.py"
OUTSIDE = "tests/build/test_outside_checkout.py"
PREVIOUS_RELEASE = "tests/support/previous_release.py"
ARM64 = "tools/arm64.sh"
# The tests of atomic migration choose their own servers, so another server would only repeat them.
MIGRATION = "tests/integration/migration --ignore tests/integration/migration/test_atomic_migration.py"
RANDOMIZED = "$(grep -rlw --include='test_*.py' SIZE tests/integration)"


def link_faults(seconds):
    """Returns a command for each of three servers."""
    return [f"KEYWAY_TEST_SECONDS={seconds} {TEST} {server} {LINK_FAULTS} -s" for server in ("redis-7.0", "redis-8.8", "valkey-9.1")]


def gate(name, about, paths, *commands, **options):
    return Stage(name, GATE, about, [*paths, *without("*.md")], commands, **options)


# The directories of tests/integration that have their own stage. The stage `ordinary` runs all other ordinary tests.
SUITES = {"txn": ["txn", "scripting"], "nodes": ["failover", "migration"], "meta": ["meta", "locks"], "cli": ["cli", "backup", "docs"]}
RUN_ORDINARY = f"{TEST} -n auto -m 'not core and {ORDINARY}'"
OTHER_SUITES = " ".join(f"--ignore tests/integration/{name}" for names in SUITES.values() for name in names)


def ordinary(suite, about, paths):
    directories = " ".join(f"tests/integration/{name}" for name in SUITES[suite])
    return gate(f"ordinary-{suite}", about, paths, f"{RUN_ORDINARY} {directories}")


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

together(gate("unit", "Unit tests and static checks", PRODUCT, f"{TEST} unit"))
together(gate("core", "The core tests", PRODUCT, f"{TEST} -n auto -m 'core and not slow'"))
together(
    *(gate(f"faults-{server}", "Every fault, with the default settings", [*NODE_CHANGES, *TRANSACTIONS, *CONSENSUS, *LOCKS, *ROUTING],
           f"{TEST} {CHAOS} -s -k '(test_every_fault or test_resends) and {server}'")
      for server in ("default", "redis-8.8", "valkey-9.1")),
    gate("sanitizer-builds", "ASan and TSan builds without warnings", [*MEMORY, *THREADS], "./dev test asan build", "./dev test tsan build", idle=True),
)  # fmt: skip
together(
    gate("ordinary", "The ordinary tests that have no other stage", [*PRODUCT, *without(*TRANSACTIONS, *FAILOVER, *CONSENSUS, *LOCKS, "cli/")],
         f"{RUN_ORDINARY} {OTHER_SUITES}"),
    gate("valkey", "Failover and migration on Valkey 9.1", NODE_CHANGES,
         f"{TEST} valkey-9.1 tests/integration/failover {MIGRATION} -n auto -m '{ORDINARY}'"),
    gate("simulators", "Raft, failover, migration, transactions and order", ["raft/", "proxy/order/", *FAILOVER, *SLOT_MOVES, *TRANSACTIONS], f"{TEST} simulations", idle=True),
)  # fmt: skip
together(
    ordinary("txn", "Transactions and scripts", [*TRANSACTIONS, *SCRIPTS, *MODULE_CORE, "module/parts/", "proxy/multi/"]),
    ordinary("nodes", "Failover and migration", [*NODE_CHANGES, *ROUTING, "cli/manage/", "meta/status/"]),
)
together(
    ordinary("meta", "The metadata service and locks", ["meta/", *CONSENSUS, *LOCKS, "cli/lock/", "examples/", "proxy/meta/"]),
    ordinary("cli", "keyway-cli, backups and the docs", ["cli/"]),
)
together(
    gate("asan", "The core tests on Valkey 9.1 under ASan", MEMORY, "./dev test asan valkey-9.1 core"),
    gate("three-hosts", "The Ansible collection on three hosts", ANSIBLE, f"{TEST} tests/hosts/test_three_hosts.py"),
    gate("demo-image", "The packages, and the image's demo", [*CONTAINERS, "cli/local/"],
         f"{TEST} tests/build/test_packages.py {IMAGE} -k 'test_packages or demo_cluster'"),
    gate("tcl", "The Tcl test suite of Redis 7.0, in both modes",
         [*COMMANDS, *SCRIPTS, "proxy/order/", "proxy/request/", "proxy/tracking/"], f"{TEST} tcl"),
    gate("link-faults", "Migrations and family changes with lost commands", [*NODE_CHANGES, "meta/families/", "proxy/families/"], *link_faults(150)),
)  # fmt: skip
together(
    gate("tsan", "Tests with threads under TSan", THREADS,
         "./dev test tsan unit", "./dev test tsan -n auto --dist=load -m 'tsan and not (release_only or slow)'"),
    gate("sweep", "Every command across slots on Redis 8.8", [*TRANSACTIONS, *COMMANDS, *MODULE_CORE], f"{TEST} redis-8.8 sweep"),
)  # fmt: skip
together(gate("planned-failovers", "100 planned failovers under an application", [*FAILOVER, *ROUTING, *TRANSACTIONS, "proxy/multi/"],
              f"{TEST} {PLANNED} -s -m slow"))  # fmt: skip
together(
    *(gate(f"strict-{server}", "The histories of strict clients", [*ROUTING, *TRANSACTIONS, *COMMANDS, *SCRIPTS, *NODE_CHANGES],
           f"KEYWAY_TEST_SECONDS=30 {TEST} {server} {HISTORIES} -s")
      for server in ("redis-7.0", "valkey-9.1")),
)  # fmt: skip
together(gate("timing", "Upper bounds on elapsed time", [*FAILOVER, *ROUTING, *CONSENSUS],
              f"{TEST} --ignore {CHAOS} -n 2 -m 'timing and not (slow or packages or releases)'"))  # fmt: skip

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
deployment("upgrade", "The upgrade from the previous release, and its rollback",
           [*ANSIBLE, *CONTAINERS, "CMakeLists.txt", "docs/operate/upgrades.md", "tests/support/application_*.py", PREVIOUS_RELEASE],
           f"{PREVIOUS_RELEASE} {TEST} -s -m previous_release")  # fmt: skip
deployment("manual-setup", "The guide to a setup with systemd", ["cmake/package/", "docs/deploy/systemd.md", "tests/hosts/test_manual_setup.py"],
           f"{TEST} tests/hosts/test_manual_setup.py -m slow")  # fmt: skip
deployment("image", "The other variants of the image", CONTAINERS, f"{TEST} {IMAGE} -k 'not demo_cluster'")
deployment("kubernetes", "The Helm chart on Kubernetes", CONTAINERS, f"{TEST} tests/containers/test_kubernetes.py", parts=4)
deployment("install", "cmake --install and ./dev release", ["CMakeLists.txt", "cmake/", "deploy/Containerfile*", "tools/release.sh"],
           "./dev test tests/build/test_install.py tests/build/test_release.py -m slow")  # fmt: skip
deployment("outside", "A cluster from the packages, the archive and a git URL", ["CMakeLists.txt", "cmake/", OUTSIDE], f"{TEST} {OUTSIDE}")
deployment("portable", "arm64 under QEMU, glibc 2.34, RPMs and apt", ["cmake/", ARM64, "tools/apt_repository.sh", PORTABLE],
           f"{ARM64} package -DKEYWAY_TESTS=ON -DKEYWAY_WERROR=ON", f"{ARM64} test", f"{TEST} {PORTABLE}")  # fmt: skip
deployment("debian", "The README on Debian 13, with sudo", ["dev", "tools/packages.sh", "tools/build.sh", "tests/tools/fresh_debian.py"],
           "./dev test tests/build/test_fresh_debian.py -s")  # fmt: skip
deployment("models", "The protocol models", ["tests/models/"], f"{TEST} models")
deployment("tidy", "clang-tidy on all sources", [".clang-tidy"], "./dev lint")

# ---- The rotation, which blocks nothing.

rotation("large", "Data of real size, and other slow tests", f"{TEST} --ignore {CHAOS} --ignore {PLANNED} --ignore tests/build -m 'slow and not packages'", parts=3)
rotation("releases", "The sweep and a failover on every release", f"{TEST} -n 2 -m releases")
rotation("events", "Ordinary events, next to Redis Cluster. It updates their table in the docs", "./dev bench events --write-docs")
rotation("busy-host", "The core tests next to 20 busy processes", f"KEYWAY_TEST_BUSY=20 {TEST} core", f"{TEST} {CHAOS} -k test_overload")
rotation("cost", "Instructions and system calls per request", "./dev test optimized -n auto -m 'optimized and not (timing or slow)'")
rotation("redis-8.8", "The core and migration tests on Redis 8.8", f"{TEST} redis-8.8 core", f"{TEST} redis-8.8 {MIGRATION} -n auto -m 'not core and {ORDINARY}'")
rotation("asan-marked", "Unit tests, long and marked tests under ASan", "./dev test asan unit",
         "./dev test asan -n auto -m '(asan or long and not (once or timing)) and not (release_only or slow)'")  # fmt: skip
rotation("random", "Randomized tests with larger inputs", f"KEYWAY_TEST_SIZE=4 {TEST} {RANDOMIZED} -n auto -m '{ORDINARY}'", parts=2)
rotation("fuzz", "One minute of each fuzz target", "./dev test fuzz")
rotation("durable", "Every fault during durable moves and transactions", f"{TEST} {CHAOS} -s -k test_durable_writes")
rotation("link-faults-long", "Migrations and family changes with lost commands", *link_faults(480))

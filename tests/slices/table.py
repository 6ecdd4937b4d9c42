"""The slices: every test that CI does not run, in parts of at most 25 minutes on two cores.

A slice is a list of shell commands. If one grows too long, split it. `--part K/N` selects a part of the tests that the
other arguments select. test_slices.py checks that every test is in CI or in a slice.
"""

import collections

# `paths` are the prefixes of the files whose changes are likely to break the slice.
Slice = collections.namedtuple("Slice", "about paths commands")
SLICES = {}

BUILD = ["CMakeLists.txt", "cmake/"]
PRODUCT = [*BUILD, "base/", "cluster/", "lua/", "raft/", "meta/", "proxy/", "cli/", "module/"]
HARNESS = ["tests/support/", "tests/conftest.py"]
INTEGRATION = [*PRODUCT, *HARNESS, "tests/integration/"]
NODES = ["module/", "lua/scripts/", "cluster/catalog/", "cluster/topology/", "cluster/nodes/", "cluster/discovery/"]
FAILOVER = ["module/", "raft/", "meta/", "cluster/failover/", "cluster/topology/", "cluster/nodes/", "cluster/discovery/", "lua/scripts/f", "proxy/request/", "tests/chaos/"]
TRANSACTIONS = ["cluster/txn/", "proxy/txn/", "lua/scripts/txn/"]
MIGRATION = ["module/migration.", "module/server/",
             "cluster/migration/", "meta/migration/", "lua/scripts/migration/", "tests/chaos/"]
ANSIBLE = ["ansible/", "cmake/package", "cli/manage/", "tests/hosts/"]
CONTAINERS = ["Containerfile", "deploy/", "cmake/package", "cli/manage/", "tests/containers/"]

ORDINARY = "not (timing or slow or packages or optimized or releases)"
CHAOS = "tests/chaos/test_chaos.py"
PLAYBOOKS = "tests/hosts/test_playbooks.py"
FAULTS = "tests/hosts/test_faults.py"
RANDOMIZED = "$(grep -rlw --include='test_*.py' SIZE tests/integration)"


def add(name, about, paths, *commands, parts=1):
    """Adds a slice. With `parts`, adds NAME-1 to NAME-N, each of which runs a part of every command's tests."""
    if parts == 1:
        SLICES[name] = Slice(about, paths, commands)
    for part in range(1, parts + 1) if parts > 1 else ():
        SLICES[f"{name}-{part}"] = Slice(about, paths, [f"{command} --part {part}/{parts}" for command in commands])


def add_steps(name, about, file, *groups):
    """Adds a slice for each group of the playbook steps in a file. Every group starts with the installation."""
    for number, steps in enumerate(groups, 1):
        add(f"{name}-{number}", about, ANSIBLE, f"./dev test packaged {file} -k '{' or '.join(['install', *steps.split()])}'")


add("integration", "Integration tests beyond the core", INTEGRATION, f"./dev test tests/integration -n auto -m 'not core and {ORDINARY}'", parts=2)
add("clients", "Client libraries, frameworks and our own tools", [*PRODUCT, "tests/", "dev", "deploy/", "ansible/"],
    f"./dev test --ignore tests/integration -n auto -m 'not core and {ORDINARY}'")  # fmt: skip
add("timing", "Upper bounds on elapsed time", [*INTEGRATION, "tests/compat/"],
    f"./dev test optimized --ignore {CHAOS} -n 2 -m 'timing and not (slow or packages or releases)'")  # fmt: skip
add("optimized", "Core tests and cost checks with full optimization", [*PRODUCT, "bench/", "tests/bench/"],
    "./dev test optimized core", "./dev test optimized -n auto -m 'optimized and not (timing or slow)'")  # fmt: skip
add("busy-host", "Core tests next to 20 busy processes, without a failover", [*FAILOVER, *HARNESS], "KEYWAY_TEST_BUSY=20 ./dev test core")
add("newer-servers", "Core tests on Redis 8.8 and Valkey 9.1", INTEGRATION, "./dev test redis-8.8 core", "./dev test valkey-9.1 core")
add("releases", "The sweep and a failover on every tested release", [*NODES, "cluster/", "tests/servers/"], "./dev test -n 2 -m releases")
add("asan", "Unit tests, marked tests and the core on Valkey under ASan", [*INTEGRATION, "tests/unit/", "tests/fuzz/"],
    "./dev test asan unit", "./dev test asan -n auto --dist=load -m 'asan and not (release_only or slow)'",
    "./dev test asan valkey-9.1 core")  # fmt: skip
add("tsan", "Unit tests with threads and marked tests under TSan", [*BUILD, "base/", "proxy/", "raft/", "meta/", "cli/"],
    "./dev test tsan unit", "./dev test tsan -n auto --dist=load -m 'tsan and not (release_only or slow)'")  # fmt: skip
for sanitizer in ("asan", "tsan"):
    add(f"{sanitizer}-all", "All ordinary tests under the sanitizer", [],
        f"./dev test {sanitizer} -n auto -m 'not release_only and {ORDINARY}'",
        f"./dev test {sanitizer} -m 'timing and not (release_only or slow)'", parts=5)  # fmt: skip
add("random", "Randomized tests with a new seed and larger inputs", ["proxy/", "module/", "lua/", "tests/support/"],
    f"KEYWAY_TEST_SEED=$((RANDOM * 32768 + RANDOM + 1)) KEYWAY_TEST_SIZE=4 ./dev test {RANDOMIZED} -n auto -m '{ORDINARY}'", parts=2)  # fmt: skip
add("large", "Data of real size, and other slow tests", ["cli/import/", "cli/backup/", "proxy/restart/", "proxy/families/", *MIGRATION],
    f"./dev test optimized --ignore {CHAOS} --ignore tests/build -m 'slow and not packages'", parts=3)  # fmt: skip

for half in (1, 2):
    add(f"tidy-{half}", "clang-tidy on all sources", [".clang-tidy"], f"./dev lint $(git ls-files '*.c' ':!tests' ':!bench' | split -n r/{half}/2)")
add("clang", "Unit tests, compiled with clang", BUILD, "./dev test clang unit")
add("fuzz", "One minute of each fuzz target", ["base/", "cluster/", "lua/", "module/", "raft/", "meta/", "tests/fuzz/"], "./dev test fuzz")
add("simulations", "The protocol model and long simulations", [*FAILOVER, *TRANSACTIONS, "tests/sim/", "tests/models/"],
    "./dev test optimized models simulations")  # fmt: skip
add("tcl", "The Tcl test suite of Redis 7.0", ["proxy/", "module/", "cluster/catalog/", "tests/compat/tcl"], "./dev test tcl")

add("chaos-meta", "Faults of the metadata service and locks, and overload", ["raft/", "meta/", "proxy/locks/", "tests/chaos/"],
    f"./dev test optimized {CHAOS} -k 'test_scenario or test_overload'")  # fmt: skip
for server in ("default", "redis-8.8", "valkey-9.1"):
    for durable in (0, 1):
        add(f"chaos-{server}-durable-{durable}", "The guarantee under random faults", [*FAILOVER, *TRANSACTIONS, *MIGRATION],
            f"./dev test optimized {CHAOS} -k 'test_guarantee and {server} and durable-{durable}'")  # fmt: skip
add("chaos-replicas", "Every fault with two replicas", FAILOVER, f"./dev test optimized {CHAOS} -k two_replicas")
add("events", "Ordinary events, compared with plain Redis Cluster", [*FAILOVER, "proxy/upstream/", "bench/events"], "./dev bench events")
add("chaos-steps", "A fault after each step of a migration", MIGRATION, f"./dev test optimized {CHAOS} -k migration_step", parts=12)

add("packages", "The Debian packages and the main playbooks", [*ANSIBLE, "docs/deploy/systemd.md"], "./dev test packaged -m 'packages and not slow'")
add_steps("playbooks", "The other playbooks on six hosts", PLAYBOOKS,
          "check_mode second_run interrupted",
          "add_shard partitioned failover_drill virtual_ip",
          "backup restore import_standalone attach_running",
          "backup rotate_credentials enable_tls")  # fmt: skip
add_steps("playbook-faults", "Playbooks that fail or are killed", FAULTS,
          "changed_credentials harmful_arguments no_replica no_other_copy no_spare roll_back rolls_back",
          "slow_load config_rewrite valkey_from killed_before",
          "converges_site converges_rotate converges_status",
          "converges_backup converges_import converges_attach",
          "converges_scale",
          "converges_upgrade")  # fmt: skip
add("three-hosts", "The Ansible collection and a manual setup on hosts", [*ANSIBLE, "docs/deploy/systemd.md"],
    "./dev test packaged tests/hosts/test_three_hosts.py", "./dev test packaged tests/hosts/test_manual_setup.py -m slow")  # fmt: skip
add("scaling", "Scaling out and in with large, busy keys", ANSIBLE, "./dev test packaged tests/hosts/test_scaling.py")
add("image", "The container image", CONTAINERS, "./dev test packaged tests/containers/test_image.py")
add("kubernetes", "The Helm chart on Kubernetes", CONTAINERS, "./dev test packaged tests/containers/test_kubernetes.py", parts=4)
add("install", "cmake --install and ./dev release", [*BUILD, *CONTAINERS, "tests/tools/release.sh"],
    "./dev test tests/build/test_install.py tests/build/test_release.py -m slow")  # fmt: skip
add("debian", "The README's commands on Debian 12 and 13, also with sudo", [*BUILD, "dev", "tests/tools/"],
    "./dev test tests/build/test_fresh_debian.py", parts=4)  # fmt: skip

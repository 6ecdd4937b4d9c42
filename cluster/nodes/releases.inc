/*
 * The server releases that Keyway is tested with, oldest first. A later patch release of the same series counts as
 * tested, so that a security update causes no warning.
 *
 * RELEASE(product, major, minor, patch, source, atomic_migration)
 *
 * `source` is where the tests get the server: conda-forge or a Debian suite. `atomic_migration` lets the servers migrate
 * slots themselves, for which the module depends on the private messages of that series.
 *
 * tests/tools/servers.sh and the test harness also read these lines. After a change, update docs/reference/servers.md
 * and run the tests that are marked `releases`.
 */
RELEASE("redis", 7, 0, 15, "bookworm", false)
RELEASE("redis", 7, 2, 11, "conda-forge", false)
RELEASE("redis", 7, 4, 7, "conda-forge", false)
RELEASE("redis", 8, 0, 2, "trixie", false)
RELEASE("redis", 8, 6, 2, "conda-forge", false)
RELEASE("redis", 8, 8, 0, "conda-forge", true)
RELEASE("valkey", 8, 0, 1, "bookworm-backports", false)
RELEASE("valkey", 8, 1, 1, "trixie", false)
RELEASE("valkey", 9, 0, 3, "conda-forge", false)
RELEASE("valkey", 9, 1, 0, "conda-forge", true)

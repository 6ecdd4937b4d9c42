/*
 * The server releases that Keyway is tested with, oldest first. A later patch release of the same series counts as
 * tested, so that a security update causes no warning.
 *
 * RELEASE(product, major, minor, patch, source)
 *
 * `source` is where the tests get the server: conda-forge or a Debian suite.
 *
 * tests/tools/servers.sh and the test harness also read these lines. After a change, update docs/reference/servers.md
 * and run the tests that are marked `releases`.
 */
RELEASE("redis", 7, 0, 15, "bookworm")
RELEASE("redis", 7, 2, 11, "conda-forge")
RELEASE("redis", 7, 4, 7, "conda-forge")
RELEASE("redis", 8, 0, 2, "trixie")
RELEASE("redis", 8, 6, 2, "conda-forge")
RELEASE("redis", 8, 8, 0, "conda-forge")
RELEASE("valkey", 8, 0, 1, "bookworm-backports")
RELEASE("valkey", 8, 1, 1, "trixie")
RELEASE("valkey", 9, 0, 3, "conda-forge")
RELEASE("valkey", 9, 1, 0, "conda-forge")

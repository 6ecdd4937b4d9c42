/*
 * Tests the data directory of a metadata node: identity, exclusive locking, reserved space, and the disk watchdog (in
 * forked children). The log is covered by test_disk_scan.c.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/hash.h"
#include "base/log.h"
#include "raft/disk.h"
#include "raft/disk_internal.h"
#include "raft/handshake.h"
#include "tests/unit/raft/data_dir_state.h"

enum { PATH_SIZE = 512, TEXT_SIZE = 1024 };

static char base[PATH_SIZE / 2], dir[PATH_SIZE];
static char why[KW_DISK_WHY_SIZE];
static enum kw_disk_found found;

static const char *path_of(const char *name) {
    static char path[PATH_SIZE * 2];
    snprintf(path, sizeof(path), "%s/%s", dir, name);
    return path;
}

static void text_write(const char *name, const char *text) {
    FILE *file = fopen(path_of(name), "w");
    assert_non_null(file);
    fputs(text, file);
    assert_int_equal(fclose(file), 0);
}

static void text_read(const char *name, char out[TEXT_SIZE]) {
    FILE *file = fopen(path_of(name), "r");
    assert_non_null(file);
    size_t len = fread(out, 1, TEXT_SIZE - 1, file);
    out[len] = '\0';
    fclose(file);
}

static struct kw_disk *open_as(uint64_t id, const char *cluster, int expected) {
    struct kw_disk *disk = NULL;
    why[0] = '\0';
    int code = kw_disk_open(&disk, dir, id, cluster, &found, why, sizeof(why));
    if (code != expected) print_error("%s\n", why);
    assert_int_equal(code, expected);
    assert_true(code == 0 ? disk != NULL : why[0] != '\0');
    return disk;
}

/* Asserts that opening fails with `code` and a message that contains `part`. */
static void assert_rejected(uint64_t id, const char *cluster, int code, const char *part) {
    open_as(id, cluster, code);
    if (!strstr(why, part)) print_error("%s\n", why);
    assert_non_null(strstr(why, part));
}

static void assert_reopens(enum kw_disk_found expected) {
    kw_disk_close(open_as(7, "main", 0));
    assert_int_equal(found, expected);
}

static void dir_clear(void) {
    DIR *list = opendir(dir);
    for (const struct dirent *entry; list && (entry = readdir(list));) unlink(path_of(entry->d_name));
    if (list) closedir(list);
}

static int setup(void **state KW_UNUSED) {
    snprintf(dir, sizeof(dir), "%s/node", base);
    dir_clear();
    rmdir(dir);
    return 0;
}

static int setup_all(void **state KW_UNUSED) {
    const char *tmp = getenv("TMPDIR");
    snprintf(base, sizeof(base), "%s/keyway-node-XXXXXX", tmp ? tmp : "/tmp");
    kw_log_set_level(KW_LOG_WARNING);
    return mkdtemp(base) ? 0 : -1;
}

static int teardown_all(void **state) {
    setup(state);
    return rmdir(base);
}

/* ---- identity ---- */

static void test_creates_private_directory(void **state KW_UNUSED) {
    struct stat st;
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_int_equal(found, KW_DISK_EMPTY);
    assert_int_equal(stat(dir, &st), 0);
    assert_int_equal(st.st_mode & 0777, 0700);
    kw_disk_close(disk);
    assert_reopens(KW_DISK_EMPTY); /* no entry was ever appended */
}

static void test_rejects_invalid_arguments(void **state KW_UNUSED) {
    char long_name[KW_DISK_CLUSTER_MAX + 2];
    assert_int_equal(KW_DISK_CLUSTER_MAX, KW_HANDSHAKE_CLUSTER_MAX); /* the limits must agree */
    memset(long_name, 'n', sizeof(long_name) - 1);
    long_name[sizeof(long_name) - 1] = '\0';
    assert_rejected(0, "main", KW_EINVALID, "ID");
    assert_rejected(7, "", KW_EINVALID, "name");
    assert_rejected(7, "two\nlines", KW_EINVALID, "name");
    assert_rejected(7, long_name, KW_EINVALID, "name");
    long_name[KW_DISK_CLUSTER_MAX] = '\0';
    kw_disk_close(open_as(UINT64_MAX, long_name, 0));
    kw_disk_close(open_as(UINT64_MAX, long_name, 0));
    snprintf(dir, sizeof(dir), "%s/not/there", base);
    assert_rejected(7, "main", KW_EIO, "not/there");
}

static void test_rejects_other_node_or_cluster(void **state KW_UNUSED) {
    kw_disk_close(open_as(7, "main", 0));
    assert_rejected(8, "main", KW_EINVALID, "belongs to node 7");
    assert_rejected(7, "other", KW_EINVALID, "belongs to cluster 'main'");
    assert_reopens(KW_DISK_EMPTY);
}

static void test_rejects_retired_node(void **state KW_UNUSED) {
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_int_equal(kw_disk_retire(disk), 0);
    assert_int_equal(kw_disk_retire(disk), 0);
    kw_disk_close(disk);
    assert_rejected(7, "main", KW_EINVALID, "removed from cluster");
    assert_non_null(strstr(why, "keyway-cli meta add"));
}

static void test_rejects_foreign_files(void **state KW_UNUSED) {
    assert_int_equal(mkdir(dir, 0700), 0);
    text_write("precious.db", "data");
    assert_rejected(7, "main", KW_EINVALID, "precious.db");
    assert_int_equal(access(path_of(KW_DISK_FILE_IDENTITY), F_OK), -1);
    unlink(path_of("precious.db"));
    /* Leftovers from an interrupted first start are ignored. */
    text_write(KW_DISK_FILE_IDENTITY_NEW, "keyway-me");
    assert_reopens(KW_DISK_EMPTY);
    /* A log without an identity file is rejected. */
    unlink(path_of(KW_DISK_FILE_IDENTITY));
    text_write("metadata1", "");
    assert_rejected(7, "main", KW_EINVALID, "metadata1");
}

static void test_rejects_corrupt_identity(void **state KW_UNUSED) {
    char text[TEXT_SIZE], damaged[TEXT_SIZE];
    kw_disk_close(open_as(7, "main", 0));
    text_read(KW_DISK_FILE_IDENTITY, text);
    size_t len = strlen(text);
    for (size_t i = 0; i < len; i++) {
        memcpy(damaged, text, len + 1);
        damaged[i] = (char)(damaged[i] ^ 1);
        text_write(KW_DISK_FILE_IDENTITY, damaged);
        struct kw_disk *disk = NULL;
        int code = kw_disk_open(&disk, dir, 7, "main", &found, why, sizeof(why));
        assert_true(code == KW_EPROTOCOL || code == KW_EINVALID);
        memcpy(damaged, text, i);
        damaged[i] = '\0';
        text_write(KW_DISK_FILE_IDENTITY, damaged);
        assert_rejected(7, "main", KW_EPROTOCOL, KW_DISK_FILE_IDENTITY);
    }
    snprintf(damaged, sizeof(damaged), "%.1000sand more\n", text);
    text_write(KW_DISK_FILE_IDENTITY, damaged);
    assert_rejected(7, "main", KW_EPROTOCOL, KW_DISK_FILE_IDENTITY);
    snprintf(damaged, sizeof(damaged), "keyway-meta 2%s", text + strlen("keyway-meta 1"));
    text_write(KW_DISK_FILE_IDENTITY, damaged);
    assert_rejected(7, "main", KW_EINVALID, "format 2");
    text_write(KW_DISK_FILE_IDENTITY, text);
    assert_reopens(KW_DISK_EMPTY);
}

/* ---- incarnations ---- */

static void test_new_directory_gets_new_incarnation(void **state KW_UNUSED) {
    struct kw_disk *disk = open_as(7, "main", 0);
    uint64_t first = kw_disk_incarnation(disk);
    assert_true(first != 0);
    assert_int_equal(kw_disk_retire(disk), 0);
    assert_true(kw_disk_incarnation(disk) == first);
    kw_disk_close(disk);
    assert_rejected(7, "main", KW_EINVALID, "removed from cluster");
    dir_clear();
    disk = open_as(7, "main", 0);
    uint64_t second = kw_disk_incarnation(disk);
    assert_true(second != 0 && second != first); /* a new directory at the same path */
    kw_disk_append(disk, true);
    kw_disk_append(disk, false); /* rewrites the identity file */
    kw_disk_close(disk);
    assert_int_equal(kw_disk_open(&disk, dir, 7, "main", &found, why, sizeof(why)), KW_EPROTOCOL); /* log is missing */
    char text[TEXT_SIZE], line[64];
    text_read(KW_DISK_FILE_IDENTITY, text);
    snprintf(line, sizeof(line), "\nincarnation %016llx\n", (unsigned long long)second);
    assert_non_null(strstr(text, line));
}

static void test_peers_are_persisted(void **state KW_UNUSED) {
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_int_equal(kw_disk_peer_check(disk, 2, 22), KW_EUNKNOWN);
    assert_int_equal(access(path_of(KW_DISK_FILE_PEERS), F_OK), -1); /* a check records nothing */
    for (unsigned starts = 0; starts < 3; starts++) {
        assert_int_equal(kw_disk_peer_record(disk, 2, 22), 0);
        assert_int_equal(kw_disk_peer_record(disk, 2, 23), KW_EINVALID);
        assert_int_equal(kw_disk_peer_record(disk, UINT64_MAX, UINT64_MAX), 0);
        assert_int_equal(kw_disk_peer_check(disk, 2, 22), 0);
        assert_int_equal(kw_disk_peer_check(disk, 2, 23), KW_EINVALID);
        assert_int_equal(kw_disk_peer_check(disk, 3, 22), KW_EUNKNOWN);
        kw_disk_close(disk);
        disk = open_as(7, "main", 0);
        assert_int_equal(kw_disk_peer_check(disk, 2, 23), KW_EINVALID); /* loaded from disk */
        assert_int_equal(kw_disk_peer_check(disk, UINT64_MAX, UINT64_MAX), 0);
    }
    kw_disk_close(disk);
}

/* A peer is known only once it has been persisted. */
static void test_peer_stays_unknown_if_write_fails(void **state KW_UNUSED) {
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_int_equal(mkdir(path_of(KW_DISK_FILE_PEERS ".new"), 0700), 0);
    assert_int_equal(kw_disk_peer_record(disk, 2, 22), KW_EIO);
    assert_int_equal(kw_disk_peer_check(disk, 2, 22), KW_EUNKNOWN);
    assert_int_equal(rmdir(path_of(KW_DISK_FILE_PEERS ".new")), 0);
    assert_int_equal(kw_disk_peer_record(disk, 2, 22), 0);
    kw_disk_close(disk);
}

static void test_peers_are_bounded(void **state KW_UNUSED) {
    struct kw_disk *disk = open_as(7, "main", 0);
    for (uint64_t id = 1; id <= KW_DISK_KNOWN_PEERS_MAX; id++) {
        assert_int_equal(kw_disk_peer_record(disk, UINT64_MAX - id, UINT64_MAX - id), 0);
    }
    assert_int_equal(kw_disk_peer_record(disk, 1, 1), KW_ELIMIT);
    kw_disk_close(disk);
    disk = open_as(7, "main", 0);
    for (uint64_t id = 1; id <= KW_DISK_KNOWN_PEERS_MAX; id++) {
        assert_int_equal(kw_disk_peer_check(disk, UINT64_MAX - id, UINT64_MAX - id), 0);
    }
    assert_int_equal(kw_disk_peer_record(disk, UINT64_MAX - 1, UINT64_MAX - 1), 0);
    assert_int_equal(kw_disk_peer_record(disk, 1, 1), KW_ELIMIT);
    kw_disk_close(disk);
}

static void test_rejects_corrupt_peers_file(void **state KW_UNUSED) {
    char text[TEXT_SIZE], damaged[TEXT_SIZE];
    struct kw_disk *disk = open_as(7, "main", 0);
    for (uint64_t id = 1; id <= 3; id++) assert_int_equal(kw_disk_peer_record(disk, id, id * 1000), 0);
    kw_disk_close(disk);
    text_read(KW_DISK_FILE_PEERS, text);
    size_t len = strlen(text);
    for (size_t i = 0; i < len; i++) {
        memcpy(damaged, text, len + 1);
        damaged[i] = (char)(damaged[i] ^ 1);
        text_write(KW_DISK_FILE_PEERS, damaged);
        assert_rejected(7, "main", KW_EPROTOCOL, KW_DISK_FILE_PEERS);
        damaged[i] = '\0';
        text_write(KW_DISK_FILE_PEERS, damaged);
        assert_rejected(7, "main", KW_EPROTOCOL, KW_DISK_FILE_PEERS);
    }
    text_write(KW_DISK_FILE_PEERS, text);
    assert_reopens(KW_DISK_EMPTY);
}

/* After its first entry, a node without a log has been wiped and must not vote again. */
static void test_rejects_wiped_log(void **state KW_UNUSED) {
    struct kw_disk *disk = open_as(7, "main", 0);
    kw_disk_append(disk, true);
    kw_disk_append(disk, false);
    kw_disk_close(disk);
    assert_rejected(7, "main", KW_EPROTOCOL, "files are missing");
}

static const char first_term[32] = {1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1};

static void metadata_write(const char *name, const char content[32], char version, char vote) {
    char bytes[32];
    memcpy(bytes, content, sizeof(bytes));
    bytes[8] = version;
    bytes[24] = vote;
    FILE *file = fopen(path_of(name), "w");
    assert_non_null(file);
    assert_int_equal(fwrite(bytes, 1, sizeof(bytes), file), sizeof(bytes));
    fclose(file);
}

/* libraft bootstraps by writing a term and then an entry. Between the two writes, the node still counts as new. */
static void test_recovers_from_interrupted_bootstrap(void **state KW_UNUSED) {
    kw_disk_close(open_as(7, "main", 0));
    metadata_write("metadata1", first_term, 1, 0);
    assert_reopens(KW_DISK_EMPTY);
    assert_int_equal(access(path_of("metadata1"), F_OK), -1); /* it would block bootstrap */
    metadata_write("metadata1", first_term, 1, 0);
    metadata_write("metadata2", first_term, 2, 3);
    assert_reopens(KW_DISK_EXISTING); /* it has voted, so its state is kept */
    assert_int_equal(access(path_of("metadata1"), F_OK), 0);
}

/* ---- read-only inspection ---- */

/* Inspects the directory like `keyway-meta --check-dir`, and asserts that nothing changed. */
static void assert_inspection(uint64_t id, int code, const char *part) {
    struct kw_str before = {0};
    dir_describe(dir, &before);
    why[0] = '\0';
    found = KW_DISK_EXISTING;
    int got = kw_disk_check(dir, id, "main", &found, why, sizeof(why));
    if (got != code) print_error("%s\n", why);
    assert_int_equal(got, code);
    if (part && !strstr(why, part)) fail_msg("'%s' lacks '%s'", why, part);
    assert_dir_unchanged(dir, &before);
    kw_str_deinit(&before);
}

static void test_inspect_keeps_partial_bootstrap(void **state KW_UNUSED) {
    kw_disk_close(open_as(7, "main", 0));
    assert_inspection(7, 0, NULL);
    assert_int_equal(found, KW_DISK_EMPTY);
    metadata_write("metadata1", first_term, 1, 0);
    assert_inspection(7, 0, NULL);
    assert_int_equal(found, KW_DISK_EMPTY);
    assert_int_equal(access(path_of("metadata1"), F_OK), 0);
    assert_reopens(KW_DISK_EMPTY); /* startup still removes it */
    assert_int_equal(access(path_of("metadata1"), F_OK), -1);
}

static void test_inspect_creates_no_lock_file(void **state KW_UNUSED) {
    kw_disk_close(open_as(7, "main", 0));
    assert_int_equal(unlink(path_of(KW_DISK_FILE_LOCK)), 0);
    assert_inspection(7, 0, NULL);
    assert_int_equal(found, KW_DISK_EMPTY);
    assert_int_equal(access(path_of(KW_DISK_FILE_LOCK), F_OK), -1);
}

static void test_inspect_reports_errors(void **state KW_UNUSED) {
    assert_inspection(7, KW_EIO, "Cannot open data directory");
    assert_int_equal(access(dir, F_OK), -1); /* not created */
    assert_int_equal(mkdir(dir, 0700), 0);
    assert_inspection(7, KW_EINVALID, KW_DISK_FILE_IDENTITY);
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_inspection(7, KW_ELIMIT, "is in use");
    assert_int_equal(kw_disk_peer_record(disk, 2, 22), 0);
    assert_int_equal(kw_disk_retire(disk), 0);
    kw_disk_close(disk);
    assert_inspection(7, KW_EINVALID, "removed from cluster");
    text_write(KW_DISK_FILE_IDENTITY, "keyway-meta 1\n");
    assert_inspection(7, KW_EPROTOCOL, KW_DISK_FILE_IDENTITY);
    dir_clear();
    kw_disk_close(open_as(8, "main", 0));
    assert_inspection(7, KW_EINVALID, "belongs to node 8");
    disk = open_as(8, "main", 0);
    kw_disk_append(disk, true);
    kw_disk_append(disk, false);
    kw_disk_close(disk);
    assert_inspection(8, KW_EPROTOCOL, "files are missing");
}

/* Inspection releases the lock and closes its files. */
static void test_inspect_leaks_no_descriptors(void **state KW_UNUSED) {
    kw_disk_close(open_as(7, "main", 0));
    for (unsigned i = 0; i < 2000; i++) { /* exceeds the usual descriptor limit */
        assert_int_equal(kw_disk_check(dir, 7, "main", &found, why, sizeof(why)), 0);
    }
    assert_reopens(KW_DISK_EMPTY);
}

/* ---- lock ---- */

static void test_directory_lock_is_exclusive(void **state KW_UNUSED) {
    char pid[32];
    struct kw_disk *disk = open_as(7, "main", 0);
    snprintf(pid, sizeof(pid), "process %ld.", (long)getpid());
    assert_rejected(7, "main", KW_ELIMIT, pid);
    kw_disk_close(disk);
    assert_reopens(KW_DISK_EMPTY);
}

/* ---- reserve ---- */

/* Calls `run` in a child process, which exits with 0 if it returns. */
static pid_t child_start(void (*run)(struct kw_disk *disk), struct kw_disk *disk) {
    fflush(NULL);
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid > 0) return pid;
    kw_log_open(path_of("log"), KW_LOG_WARNING);
    run(disk);
    _exit(0);
}

static int child_wait(pid_t pid) {
    int status = 0;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    return status;
}

static void test_reserves_and_releases_space(void **state KW_UNUSED) {
    struct stat st;
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_false(kw_disk_reserve_drop(disk));
    assert_int_equal(kw_disk_reserve_create(disk), 0);
    assert_int_equal(kw_disk_reserve_create(disk), 0);
    assert_int_equal(stat(path_of(KW_DISK_FILE_RESERVE), &st), 0);
    assert_int_equal(st.st_size, KW_DISK_RESERVE_BYTES);
    assert_true(st.st_blocks * 512 >= KW_DISK_RESERVE_BYTES); /* allocated, not sparse */
    assert_true(kw_disk_free_bytes(disk) > 0);
    assert_true(kw_disk_reserve_drop(disk));
    assert_false(kw_disk_reserve_drop(disk));
    assert_int_equal(access(path_of(KW_DISK_FILE_RESERVE), F_OK), -1);
    assert_int_equal(kw_disk_reserve_create(disk), 0);
    kw_disk_close(disk);
    assert_reopens(KW_DISK_EMPTY);
}

/* A failed allocation leaves no file. A file size limit in the child simulates a full disk. */
static void run_disk_full(struct kw_disk *disk) {
    const struct rlimit limit = {KW_DISK_RESERVE_BYTES / 2, KW_DISK_RESERVE_BYTES / 2};
    signal(SIGXFSZ, SIG_IGN);
    if (setrlimit(RLIMIT_FSIZE, &limit) != 0) _exit(1);
    if (kw_disk_reserve_create(disk) != KW_EIO || errno != EFBIG) _exit(2);
    if (access(path_of(KW_DISK_FILE_RESERVE), F_OK) == 0) _exit(3);
}

static void test_reserve_fails_on_full_disk(void **state KW_UNUSED) {
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_int_equal(child_wait(child_start(run_disk_full, disk)), 0);
    kw_disk_close(disk);
}

/* ---- watchdog ---- */

static void sleep_ms(unsigned ms) {
    const struct timespec time = {.tv_sec = ms / 1000, .tv_nsec = (long)(ms % 1000) * 1000000L};
    nanosleep(&time, NULL);
}

/* Tests that must not trip the watchdog use the longer limit, to tolerate a loaded host. */
enum { LIMIT_MS = 800, BUSY_LIMIT_MS = 2000 };

static void run_stalled(struct kw_disk *disk) {
    kw_disk_watchdog_append(&disk->watch, true);
    kw_disk_watchdog_append(&disk->watch, true);
    if (kw_disk_watchdog_start(disk, LIMIT_MS) != 0) _exit(1);
    kw_disk_watchdog_append(&disk->watch, false); /* completes only the older append */
    for (;;) pause();
}

static void test_watchdog_exits_on_stall(void **state KW_UNUSED) {
    char log[TEXT_SIZE];
    struct kw_disk *disk = open_as(7, "main", 0);
    uint64_t begin_ms = kw_clock_ms();
    int status = child_wait(child_start(run_stalled, disk));
    assert_true(WIFEXITED(status));
    assert_int_equal(WEXITSTATUS(status), 70);
    assert_true(kw_clock_ms() - begin_ms >= LIMIT_MS);
    text_read("log", log);
    assert_non_null(strstr(log, "The disk is stalled"));
    assert_ptr_equal(strchr(log, '\n') + 1, log + strlen(log)); /* one line */
    kw_disk_close(disk);
}

/* Keeps more appends in flight than the list's initial capacity, each finishing within the limit. */
static void run_busy(struct kw_disk *disk) {
    if (kw_disk_watchdog_start(disk, BUSY_LIMIT_MS) != 0) _exit(1);
    for (unsigned i = 0; i < 40; i++) kw_disk_watchdog_append(&disk->watch, true);
    uint64_t until_ms = kw_clock_ms() + 3U * BUSY_LIMIT_MS / 2;
    while (kw_clock_ms() < until_ms) {
        for (unsigned i = 0; i < 20; i++) kw_disk_watchdog_append(&disk->watch, false);
        for (unsigned i = 0; i < 20; i++) kw_disk_watchdog_append(&disk->watch, true);
        sleep_ms(20);
    }
    for (unsigned i = 0; i < 40; i++) kw_disk_watchdog_append(&disk->watch, false);
    sleep_ms(3U * BUSY_LIMIT_MS / 2); /* idle */
    kw_disk_close(disk);
}

static void test_watchdog_tolerates_busy_disk(void **state KW_UNUSED) {
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_int_equal(child_wait(child_start(run_busy, disk)), 0);
    kw_disk_close(disk);
}

static int to_parent[2], to_child[2];

/* Starts an append, is suspended for longer than the limit, and completes the append when the parent signals. */
static void run_stopped(struct kw_disk *disk) {
    char byte = 'x';
    if (kw_disk_watchdog_start(disk, BUSY_LIMIT_MS) != 0) _exit(1);
    kw_disk_watchdog_append(&disk->watch, true);
    if (write(to_parent[1], &byte, 1) != 1 || read(to_child[0], &byte, 1) != 1) _exit(2);
    kw_disk_watchdog_append(&disk->watch, false);
    sleep_ms(BUSY_LIMIT_MS / 2); /* two more watchdog checks */
    kw_disk_close(disk);
}

static void test_watchdog_tolerates_sigstop(void **state KW_UNUSED) {
    char byte = 'x';
    int status = 0;
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_int_equal(pipe(to_parent), 0);
    assert_int_equal(pipe(to_child), 0);
    pid_t pid = child_start(run_stopped, disk);
    assert_int_equal(read(to_parent[0], &byte, 1), 1);
    assert_int_equal(kill(pid, SIGSTOP), 0);
    assert_int_equal(waitpid(pid, &status, WUNTRACED), pid);
    assert_true(WIFSTOPPED(status));
    sleep_ms(3U * BUSY_LIMIT_MS / 2); /* stay suspended past the limit */
    assert_int_equal(kill(pid, SIGCONT), 0);
    sleep_ms(BUSY_LIMIT_MS / 3); /* let the watchdog run before the append completes */
    assert_int_equal(write(to_child[1], &byte, 1), 1);
    assert_int_equal(child_wait(pid), 0);
    for (unsigned i = 0; i < 2; i++) {
        close(to_parent[i]);
        close(to_child[i]);
    }
    kw_disk_close(disk);
}

/* The watchdog must still fire after the process is suspended and resumed. */
static void run_stopped_then_stalled(struct kw_disk *disk) {
    char byte = 'x';
    if (kw_disk_watchdog_start(disk, BUSY_LIMIT_MS) != 0) _exit(1); /* the parent must stop it before this expires */
    kw_disk_watchdog_append(&disk->watch, true);
    if (write(to_parent[1], &byte, 1) != 1) _exit(2);
    for (;;) pause();
}

static void test_watchdog_resumes_after_sigstop(void **state KW_UNUSED) {
    char byte;
    int status = 0;
    struct kw_disk *disk = open_as(7, "main", 0);
    assert_int_equal(pipe(to_parent), 0);
    pid_t pid = child_start(run_stopped_then_stalled, disk);
    assert_int_equal(read(to_parent[0], &byte, 1), 1);
    assert_int_equal(kill(pid, SIGSTOP), 0);
    assert_int_equal(waitpid(pid, &status, WUNTRACED), pid);
    assert_int_equal(kill(pid, SIGCONT), 0);
    status = child_wait(pid);
    assert_true(WIFEXITED(status));
    assert_int_equal(WEXITSTATUS(status), 70);
    close(to_parent[0]);
    close(to_parent[1]);
    kw_disk_close(disk);
}

/* ---- checksum ---- */

static void test_crc32(void **state KW_UNUSED) {
    static const char text[] = "123456789";
    unsigned char bytes[67];
    /* The CRC-32/MPEG-2 check value uses an all-ones seed. Keyway seeds with zero. */
    assert_int_equal(kw_hash_crc32(0xffffffffU, text, 9), 0x0376e6e7U);
    assert_int_equal(kw_hash_crc32(0, text, 9), 0x89a1897fU);
    for (size_t i = 0; i < sizeof(bytes); i++) bytes[i] = (unsigned char)(i * 37 + 11);
    uint32_t expected = kw_hash_crc32(0, bytes, sizeof(bytes));
    for (size_t cut = 0; cut <= sizeof(bytes); cut++) {
        assert_int_equal(kw_hash_crc32(kw_hash_crc32(0, bytes, cut), bytes + cut, sizeof(bytes) - cut), expected);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(test_creates_private_directory, setup),
        cmocka_unit_test_setup(test_rejects_invalid_arguments, setup),
        cmocka_unit_test_setup(test_rejects_other_node_or_cluster, setup),
        cmocka_unit_test_setup(test_rejects_retired_node, setup),
        cmocka_unit_test_setup(test_rejects_foreign_files, setup),
        cmocka_unit_test_setup(test_rejects_corrupt_identity, setup),
        cmocka_unit_test_setup(test_new_directory_gets_new_incarnation, setup),
        cmocka_unit_test_setup(test_peers_are_persisted, setup),
        cmocka_unit_test_setup(test_peer_stays_unknown_if_write_fails, setup),
        cmocka_unit_test_setup(test_peers_are_bounded, setup),
        cmocka_unit_test_setup(test_rejects_corrupt_peers_file, setup),
        cmocka_unit_test_setup(test_rejects_wiped_log, setup),
        cmocka_unit_test_setup(test_recovers_from_interrupted_bootstrap, setup),
        cmocka_unit_test_setup(test_inspect_keeps_partial_bootstrap, setup),
        cmocka_unit_test_setup(test_inspect_creates_no_lock_file, setup),
        cmocka_unit_test_setup(test_inspect_reports_errors, setup),
        cmocka_unit_test_setup(test_inspect_leaks_no_descriptors, setup),
        cmocka_unit_test_setup(test_directory_lock_is_exclusive, setup),
        cmocka_unit_test_setup(test_reserves_and_releases_space, setup),
        cmocka_unit_test_setup(test_reserve_fails_on_full_disk, setup),
        cmocka_unit_test_setup(test_watchdog_exits_on_stall, setup),
        cmocka_unit_test_setup(test_watchdog_tolerates_busy_disk, setup),
        cmocka_unit_test_setup(test_watchdog_tolerates_sigstop, setup),
        cmocka_unit_test_setup(test_watchdog_resumes_after_sigstop, setup),
        cmocka_unit_test(test_crc32),
    };
    return cmocka_run_group_tests(tests, setup_all, teardown_all);
}

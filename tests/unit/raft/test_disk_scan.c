/*
 * Tests the startup scan of the Raft log on directories written by libraft. Corruption must be rejected and crash
 * leftovers accepted. From an accepted directory, libraft must load exactly the entries that the scan counted. libraft
 * runs in forked children that exit without cleanup, which simulates a crash.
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
#include <fcntl.h>
#include <raft.h>
#include <raft/uv.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>
#include <uv.h>

#include "base/base.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/disk_internal.h"
#include "tests/unit/raft/data_dir_state.h"

enum { PATH_SIZE = 512, SEGMENT = 8 * 1024 * 1024, MEBIBYTE = 1024 * 1024, SECTOR = 512, ID = 7 };

static char base[PATH_SIZE / 2]; /* parent of all test directories */
static char dir[PATH_SIZE];      /* the directory under test */
static char why[KW_DISK_WHY_SIZE];
static struct kw_disk_log found;

/* ---- files ---- */

static const char *path_of(const char *directory, const char *name) {
    static char path[PATH_SIZE * 2];
    int len = snprintf(path, sizeof(path), "%s/%s", directory, name);
    assert_in_range(len, 1, sizeof(path) - 1);
    return path;
}

static void dir_remove(const char *directory) {
    DIR *list = opendir(directory);
    for (const struct dirent *entry; list && (entry = readdir(list));) unlink(path_of(directory, entry->d_name));
    if (list) closedir(list);
    rmdir(directory);
}

static size_t file_size(const char *name) {
    struct stat st;
    assert_int_equal(stat(path_of(dir, name), &st), 0);
    return (size_t)st.st_size;
}

static bool file_exists(const char *name) {
    return access(path_of(dir, name), F_OK) == 0;
}

/* Copies a file and preserves its holes, which preallocated segments have. */
static void file_copy(const char *from, const char *to) {
    static uint8_t block[65536];
    struct stat st = {0};
    int in = open(from, O_RDONLY), out = open(to, O_WRONLY | O_CREAT | O_TRUNC, 0600);
    if (in < 0 || out < 0 || fstat(in, &st) != 0) fail_msg("cannot copy %s to %s", from, to);
    for (off_t pos = 0; (pos = lseek(in, pos, SEEK_DATA)) >= 0;) {
        ssize_t got = pread(in, block, sizeof(block), pos);
        assert_true(got > 0 && pwrite(out, block, (size_t)got, pos) == got);
        pos += got;
    }
    assert_int_equal(ftruncate(out, st.st_size), 0);
    close(in);
    close(out);
}

/* Copies one file into the directory under test. */
static void file_import(const char *directory, const char *name, const char *as) {
    char source[PATH_SIZE * 2];
    snprintf(source, sizeof(source), "%s", path_of(directory, name));
    file_copy(source, path_of(dir, as));
}

static void dir_copy(const char *from, const char *to) {
    char source[PATH_SIZE * 2];
    dir_remove(to);
    assert_int_equal(mkdir(to, 0700), 0);
    DIR *list = opendir(from);
    assert_non_null(list);
    for (const struct dirent *entry; (entry = readdir(list));) {
        if (entry->d_name[0] == '.') continue;
        snprintf(source, sizeof(source), "%s/%s", from, entry->d_name);
        file_copy(source, path_of(to, entry->d_name));
    }
    closedir(list);
}

static void file_write(const char *name, size_t offset, const void *bytes, size_t len) {
    int fd = open(path_of(dir, name), O_WRONLY | O_CREAT, 0600);
    assert_true(fd >= 0);
    assert_int_equal(pwrite(fd, bytes, len, (off_t)offset), len);
    close(fd);
}

static void file_read(const char *name, size_t offset, void *bytes, size_t len) {
    int fd = open(path_of(dir, name), O_RDONLY);
    assert_true(fd >= 0);
    assert_int_equal(pread(fd, bytes, len, (off_t)offset), len);
    close(fd);
}

static void file_flip(const char *name, size_t offset, unsigned bit) {
    uint8_t byte;
    file_read(name, offset, &byte, 1);
    byte ^= (uint8_t)(1U << bit);
    file_write(name, offset, &byte, 1);
}

static void file_zero(const char *name, size_t offset, size_t len) {
    uint8_t *zeros = calloc(1, len);
    assert_non_null(zeros);
    file_write(name, offset, zeros, len);
    free(zeros);
}

static void file_truncate(const char *name, size_t len) {
    assert_int_equal(truncate(path_of(dir, name), (off_t)len), 0);
}

static void file_remove(const char *name) {
    assert_int_equal(unlink(path_of(dir, name)), 0);
}

static void file_rename(const char *from, const char *to) {
    char source[PATH_SIZE * 2];
    snprintf(source, sizeof(source), "%s", path_of(dir, from));
    assert_int_equal(rename(source, path_of(dir, to)), 0);
}

/* Returns the name of the only file with this prefix and suffix. */
static const char *file_find(const char *prefix, const char *suffix) {
    static char name[2][256];
    static unsigned calls;
    char *result = name[calls++ % 2];
    DIR *list = opendir(dir);
    unsigned count = 0;
    for (const struct dirent *entry; (entry = readdir(list));) {
        size_t len = strlen(entry->d_name), tail = strlen(suffix);
        if (strncmp(entry->d_name, prefix, strlen(prefix)) != 0 || len < tail) continue;
        if (strcmp(entry->d_name + len - tail, suffix) != 0) continue;
        if (tail == 0 && strstr(entry->d_name, ".meta")) continue;
        snprintf(result, sizeof(name[0]), "%s", entry->d_name);
        count++;
    }
    closedir(list);
    assert_int_equal(count, 1);
    return result;
}

/* ---- libraft in a child ---- */

struct loaded {
    int code;
    uint64_t term, vote, snapshot, start, count;
    uint64_t mismatches; /* entries whose payload does not match their index */
};

static uv_loop_t loop;
static struct raft_io io;
static struct raft_uv_transport transport;
static unsigned done;
static struct loaded *result; /* shared with the child */
static uint64_t next_index;

static int transport_init(struct raft_uv_transport *t KW_UNUSED, raft_id id KW_UNUSED, const char *a KW_UNUSED) {
    return 0;
}
static int transport_listen(struct raft_uv_transport *t KW_UNUSED, raft_uv_accept_cb cb KW_UNUSED) {
    return 0;
}
static int transport_connect(struct raft_uv_transport *t KW_UNUSED, struct raft_uv_connect *req KW_UNUSED,
                             raft_id id KW_UNUSED, const char *a KW_UNUSED, raft_uv_connect_cb cb KW_UNUSED) {
    return RAFT_NOCONNECTION;
}
static void transport_close(struct raft_uv_transport *t, raft_uv_transport_close_cb cb) {
    cb(t);
}
static void on_tick(struct raft_io *r KW_UNUSED) {
}
static void on_receive(struct raft_io *r KW_UNUSED, struct raft_message *message KW_UNUSED) {
}
static void on_append(struct raft_io_append *req KW_UNUSED, int status) {
    if (status != 0) _exit(3);
    done++;
}
static void on_snapshot(struct raft_io_snapshot_put *req KW_UNUSED, int status) {
    if (status != 0) _exit(4);
    done++;
}

static void wait_done(void) {
    while (done == 0) uv_run(&loop, UV_RUN_ONCE);
    done = 0;
}

/* Returns byte `i` of the entry at `index`. It is never zero, so a missing sector is detectable. */
static uint8_t pattern(uint64_t index, size_t i) {
    return (uint8_t)(1 + (index * 131 + i * 7 + (i >> 8) * 13) % 255);
}

static void configuration(struct raft_configuration *out) {
    raft_configuration_init(out);
    if (raft_configuration_add(out, ID, "node", RAFT_VOTER) != 0) _exit(5);
}

static void do_append(uint64_t term, size_t size, unsigned count) {
    struct raft_io_append req;
    struct raft_entry *entries = calloc(count, sizeof(*entries));
    for (unsigned e = 0; e < count; e++) {
        uint8_t *data = raft_malloc(size);
        for (size_t i = 0; i < size; i++) data[i] = pattern(next_index + e, i);
        entries[e].term = term;
        entries[e].type = RAFT_COMMAND;
        entries[e].buf.base = data;
        entries[e].buf.len = size;
    }
    next_index += count;
    if (io.append(&io, &req, entries, count, on_append) != 0) _exit(6);
    wait_done();
}

static void do_snapshot(uint64_t term, uint64_t index, unsigned trailing) {
    struct raft_io_snapshot_put req;
    struct raft_snapshot snapshot = {.index = index, .term = term, .configuration_index = 1, .n_bufs = 1};
    struct raft_buffer image = {.base = raft_malloc(4096), .len = 4096};
    memset(image.base, (int)('A' + index % 20), image.len);
    configuration(&snapshot.configuration);
    snapshot.bufs = &image;
    if (io.snapshot_put(&io, trailing, &req, &snapshot, on_snapshot) != 0) _exit(7);
    wait_done();
    if (trailing == 0) next_index = index + 1;
}

static void do_truncate(uint64_t index) {
    if (io.truncate(&io, index) != 0) _exit(8);
    next_index = index;
}

static unsigned count_open_segments(const char *directory) {
    unsigned count = 0;
    struct stat st;
    DIR *list = opendir(directory);
    for (const struct dirent *entry; (entry = readdir(list));) {
        if (strncmp(entry->d_name, "open-", 5) != 0) continue;
        count += stat(path_of(directory, entry->d_name), &st) == 0 && st.st_size == SEGMENT;
    }
    closedir(list);
    return count;
}

/* libraft preallocates two spare segments in the background. Wait, or the child can exit before they exist. */
static void wait_for_open_segments(const char *directory, uint64_t count) {
    while (count_open_segments(directory) < count) uv_run(&loop, UV_RUN_ONCE);
}

/*
 * Runs a script. "b" bootstraps, "t2" stores term 2, "e2" sets the term of new entries only, and "v1" votes. "a3x64"
 * appends a batch of 3 entries of 64 bytes. "s9" takes a snapshot, "i9" installs one, and "r9" truncates from index 9.
 * "p3" waits for three open segments.
 */
static void run_steps(const char *directory, const char *steps) {
    uint64_t term = result->term;
    for (const char *step = steps; *step; step += strcspn(step, " "), step += strspn(step, " ")) {
        uint64_t number = strtoull(step + 1, NULL, 10);
        const char *times = strpbrk(step, "x ");
        switch (*step) {
        case 't':
            term = number;
            if (io.set_term(&io, term) != 0) _exit(9);
            break;
        case 'e': term = number; break;
        case 'v':
            if (io.set_vote(&io, number) != 0) _exit(9);
            break;
        case 'a': do_append(term, strtoul(times + 1, NULL, 10), (unsigned)number); break;
        case 's': do_snapshot(term, number, 100000); break;
        case 'i': do_snapshot(term, number, 0); break;
        case 'r': do_truncate(number); break;
        case 'p': wait_for_open_segments(directory, number); break;
        default: _exit(10);
        }
    }
}

static void verify_entries(const struct raft_entry *entries, size_t count) {
    for (size_t e = 0; e < count; e++) {
        const uint8_t *data = entries[e].buf.base;
        bool same = true;
        for (size_t i = 0; same && i < entries[e].buf.len; i++) same = data[i] == pattern(result->start + e, i);
        if (!same && entries[e].type == RAFT_COMMAND) result->mismatches++;
    }
}

static void child(const char *directory, const char *steps) {
    struct raft_snapshot *snapshot;
    struct raft_entry *entries;
    raft_term term;
    raft_id vote;
    raft_index start;
    size_t count;
    uv_loop_init(&loop);
    transport = (struct raft_uv_transport){.version = 1,
                                           .init = transport_init,
                                           .listen = transport_listen,
                                           .connect = transport_connect,
                                           .close = transport_close};
    if (raft_uv_init(&io, &loop, directory, &transport) != 0) _exit(1);
    raft_uv_set_segment_size(&io, SEGMENT);
    raft_uv_set_auto_recovery(&io, false);
    result->code = io.init(&io, ID, "node");
    if (result->code == 0 && steps && *steps == 'b') {
        struct raft_configuration first;
        configuration(&first);
        result->code = io.bootstrap(&io, &first);
        steps = NULL;
    }
    if (result->code == 0) result->code = io.load(&io, &term, &vote, &snapshot, &start, &entries, &count);
    if (result->code != 0) _exit(0);
    result->term = term;
    result->vote = vote;
    result->start = start;
    result->count = count;
    result->snapshot = snapshot ? snapshot->index : 0;
    verify_entries(entries, count);
    next_index = start + count;
    if (steps && io.start(&io, 1000, on_tick, on_receive) != 0) _exit(2);
    if (steps) run_steps(directory, steps);
    _exit(0);
}

/* Returns true if libraft opened the directory and ran the steps. *result describes what it loaded. */
static bool run_libraft(const char *directory, const char *steps) {
    memset(result, 0, sizeof(*result));
    fflush(NULL);
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) child(directory, steps);
    int status = 0;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    if (status != 0 || result->code != 0) {
        print_message("libraft, \"%s\": status %d, code %d\n", steps ? steps : "load", status, result->code);
    }
    return status == 0 && result->code == 0;
}

/* ---- fixtures, created once ---- */

/* Closed 1-1, 2-5, 6-9 and 10-11; open-1 holds 12 to 15 (the last batch spans several sectors); no snapshot. */
static char segments[PATH_SIZE];
/* The same, then snapshots at 8 and 17 and entries up to 19. */
static char snapshots[PATH_SIZE];
/* A snapshot at 40 installed over entries 1-9, followed by entries 41 to 43. */
static char installed[PATH_SIZE];

static void create_fixture(char out[PATH_SIZE], const char *name, const char *const steps[]) {
    snprintf(out, PATH_SIZE, "%s/%s", base, name);
    assert_int_equal(mkdir(out, 0700), 0);
    for (unsigned i = 0; steps[i]; i++) assert_true(run_libraft(out, steps[i]));
}

static int setup_all(void **state KW_UNUSED) {
    const char *tmp = getenv("TMPDIR");
    snprintf(base, sizeof(base), "%s/keyway-disk-XXXXXX", tmp ? tmp : "/tmp");
    assert_non_null(mkdtemp(base));
    snprintf(dir, sizeof(dir), "%s/test", base);
    result = mmap(NULL, sizeof(*result), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    assert_true(result != MAP_FAILED);
    kw_log_set_level(KW_LOG_WARNING);
#define SEGMENTS "b", "t2 v7 a3x64 a1x1000", "t3 v7 a1x4096 a3x200", "a2x8", "a1x64 a2x2000 a1x9000 p3"
    create_fixture(segments, "segments", (const char *const[]){SEGMENTS, NULL});
    create_fixture(snapshots, "snapshots", (const char *const[]){SEGMENTS, "s8 a2x104 s17 a2x3000 p3", NULL});
    create_fixture(installed, "installed", (const char *const[]){"b", "t2 v7 a8x64", "t3 i40 a3x104 p3", NULL});
    return 0;
}

static int teardown_all(void **state KW_UNUSED) {
    dir_remove(dir);
    dir_remove(segments);
    dir_remove(snapshots);
    dir_remove(installed);
    rmdir(base);
    return 0;
}

/* ---- assertions ---- */

static int scan(void) {
    const struct kw_disk_why error = {.text = why, .size = sizeof(why), .dir = dir, .id = ID};
    int fd = open(dir, O_RDONLY | O_DIRECTORY);
    assert_true(fd >= 0);
    why[0] = '\0';
    int code = kw_disk_scan(fd, &found, &error);
    close(fd);
    return code;
}

/* Asserts that the scan fails with a message that gives the file, the offset and the fix. */
static void assert_rejected(const char *file) {
    int code = scan();
    if (code != KW_EPROTOCOL || !strstr(why, file)) print_error("code %d: %s\n", code, why);
    assert_int_equal(code, KW_EPROTOCOL);
    assert_non_null(strstr(why, file));
    assert_non_null(strstr(why, ", byte "));
    assert_non_null(strstr(why, "keyway-cli meta remove 7"));
}

/* Asserts that the scan succeeds and that libraft loads the same entries, ending at `last`. */
static void assert_accepted(uint64_t last) {
    int code = scan();
    if (code != 0) print_error("%s\n", why);
    assert_int_equal(code, 0);
    assert_int_equal(found.last, last);
    assert_true(run_libraft(dir, NULL));
    assert_int_equal(result->start + result->count - 1, found.last);
    assert_int_equal(result->start, found.first);
    assert_int_equal(result->snapshot, found.snapshot_index);
    assert_int_equal(result->term, found.term);
    assert_int_equal(result->mismatches, 0);
}

#define CLOSED_1  "0000000000000001-0000000000000001"
#define CLOSED_2  "0000000000000002-0000000000000005"
#define CLOSED_6  "0000000000000006-0000000000000009"
#define CLOSED_10 "0000000000000010-0000000000000011"
#define CLOSED_12 "0000000000000012-0000000000000015" /* once open-1 is closed */

/* Offsets of the batches in open-1 of `segments`: entry 12, entries 13 and 14, and entry 15. */
enum {
    OPEN_1 = 8,
    OPEN_2 = OPEN_1 + 8 + 8 + 16 + 64,
    OPEN_3 = OPEN_2 + 8 + 8 + 32 + 4000,
    OPEN_END = OPEN_3 + 8 + 8 + 16 + 9000,
};

static void test_accepts_intact_log(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    assert_accepted(15);
    assert_int_equal(found.first, 1);
    dir_copy(snapshots, dir);
    assert_accepted(19);
    assert_int_equal(found.snapshot_index, 17);
    dir_copy(installed, dir);
    assert_accepted(43);
    assert_int_equal(found.first, 41);
}

static void test_accepts_empty_directory(void **state KW_UNUSED) {
    dir_remove(dir);
    assert_int_equal(mkdir(dir, 0700), 0);
    assert_int_equal(scan(), 0);
    assert_false(found.has_log || found.has_metadata);
}

/* ---- closed segments ---- */

static void test_closed_rejects_bit_flips(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    for (size_t pos = 0; pos < file_size(CLOSED_2); pos += 5) {
        unsigned bit = (unsigned)(pos % 8);
        file_flip(CLOSED_2, pos, bit);
        assert_rejected(CLOSED_2);
        file_flip(CLOSED_2, pos, bit);
    }
    assert_accepted(15);
}

static void test_closed_rejects_wrong_length(void **state KW_UNUSED) {
    size_t size;
    dir_copy(segments, dir);
    size = file_size(CLOSED_6);
    for (size_t less = 1; less < size; less += 101) {
        dir_copy(segments, dir);
        file_truncate(CLOSED_6, size - less);
        assert_rejected(CLOSED_6);
    }
    dir_copy(segments, dir);
    file_truncate(CLOSED_6, 0);
    assert_rejected(CLOSED_6);
    dir_copy(segments, dir);
    file_truncate(CLOSED_6, size + 4096); /* zeros */
    assert_rejected(CLOSED_6);
    dir_copy(segments, dir);
    file_write(CLOSED_6, size, "more than was written", 21);
    assert_rejected(CLOSED_6);
    dir_copy(segments, dir);
    file_truncate(CLOSED_6, 32U * MEBIBYTE);
    assert_rejected(CLOSED_6);
}

static void test_closed_rejects_zeroed_sector(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    file_zero(CLOSED_6, 1024, SECTOR);
    assert_rejected(CLOSED_6);
}

static void test_closed_rejects_missing_segment(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    file_remove(CLOSED_6);
    assert_rejected(CLOSED_10);
    assert_non_null(strstr(why, "entries 6 to 9"));
    dir_copy(segments, dir);
    file_remove(CLOSED_1);
    assert_rejected(CLOSED_2);
}

static void test_closed_rejects_wrong_name(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    file_rename(CLOSED_10, "0000000000000010-0000000000000012");
    assert_rejected("0000000000000010-0000000000000012");
    dir_copy(segments, dir);
    file_rename(CLOSED_10, "10-11");
    assert_rejected("10-11");
    dir_copy(segments, dir);
    file_import(segments, CLOSED_6, "0000000000000008-0000000000000011");
    assert_rejected("0000000000000008-0000000000000011");
    /* Unrelated files are ignored. */
    dir_copy(segments, dir);
    file_write("notes.txt", 0, "hello", 5);
    file_write("2024-11-21", 0, "hello", 5);
    assert_accepted(15);
}

/* Simulates consecutive segments from two different logs. */
static void test_closed_rejects_decreasing_terms(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    uint8_t first[8];
    file_read(CLOSED_6, 24, first, sizeof(first));
    assert_int_equal(first[0], 3);
    file_rename(CLOSED_6, "spare");
    file_rename(CLOSED_2, CLOSED_6);
    file_rename("spare", CLOSED_2);
    assert_rejected(CLOSED_6);
}

/* ---- open segments ---- */

static void test_open_rejects_flips_in_early_batches(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    for (size_t pos = 0; pos < OPEN_3; pos += 7) {
        unsigned bit = (unsigned)(pos % 8);
        file_flip("open-1", pos, bit);
        assert_rejected("open-1");
        file_flip("open-1", pos, bit);
    }
    assert_accepted(15);
}

/* The last batch was acknowledged too, so a flipped bit in it is corruption and not a torn write. */
static void test_open_rejects_flips_in_last_batch(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    for (size_t pos = OPEN_3; pos < OPEN_END; pos += pos < OPEN_3 + 64 ? 1 : 97) {
        for (unsigned bit = 0; bit < 8; bit++) {
            if (pos >= OPEN_3 + 64 && bit != pos % 8) continue;
            file_flip("open-1", pos, bit);
            assert_rejected("open-1");
            file_flip("open-1", pos, bit);
        }
    }
    assert_accepted(15);
}

/* A stray bit directly after the log looks like a corrupt batch. Further out, it is harmless torn-write residue. */
static void test_open_stray_bit_after_log(void **state KW_UNUSED) {
    static const size_t offsets[] = {OPEN_END, OPEN_END + 8, OPEN_END + 4096, SEGMENT - 1};
    for (unsigned i = 0; i < KW_ARRAY_LEN(offsets); i++) {
        dir_copy(segments, dir);
        file_flip("open-1", offsets[i], 3);
        if (i == 0) {
            assert_rejected("open-1");
        } else {
            assert_accepted(15);
        }
    }
}

/* A write torn at any sector loses the last batch and nothing else. */
static void test_open_accepts_torn_write(void **state KW_UNUSED) {
    size_t first_sector = (OPEN_3 / SECTOR + 1) * SECTOR;
    dir_copy(segments, dir);
    for (size_t from = first_sector; from < OPEN_END; from += SECTOR) {
        dir_copy(segments, dir);
        file_zero("open-1", from, SEGMENT / 2);
        assert_accepted(14);
    }
    /* Sectors are written in any order. Drop the first, a middle one, and all but the last. */
    dir_copy(segments, dir);
    file_zero("open-1", OPEN_3, first_sector - OPEN_3);
    assert_accepted(14);
    dir_copy(segments, dir);
    file_zero("open-1", first_sector + 4 * SECTOR, SECTOR);
    assert_accepted(14);
    dir_copy(segments, dir);
    file_zero("open-1", OPEN_3, OPEN_END / SECTOR * SECTOR - OPEN_3);
    assert_accepted(14);
    /* No sector was written. */
    dir_copy(segments, dir);
    file_zero("open-1", OPEN_3, OPEN_END - OPEN_3);
    assert_accepted(14);
}

static void test_open_rejects_hole_before_valid_batch(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    file_zero("open-1", OPEN_2, (OPEN_2 / SECTOR + 1) * SECTOR - OPEN_2);
    assert_rejected("open-1");
    dir_copy(segments, dir);
    file_zero("open-1", 1024, SECTOR);
    assert_rejected("open-1");
    /* The first sector holds the format version and the first batch. */
    dir_copy(segments, dir);
    file_zero("open-1", 0, SECTOR);
    assert_rejected("open-1");
}

static void test_open_first_write_torn(void **state KW_UNUSED) {
    uint8_t part[SECTOR];
    memset(part, 'x', sizeof(part));
    dir_copy(segments, dir);
    file_truncate("open-1", 0);
    file_truncate("open-1", SEGMENT);
    assert_accepted(11);
    dir_copy(segments, dir);
    file_truncate("open-1", 0);
    file_truncate("open-1", SEGMENT);
    file_write("open-1", SECTOR, part, sizeof(part));
    assert_accepted(11);
    dir_copy(segments, dir);
    file_truncate("open-1", 0);
    file_write("open-1", 100, part, 8);
    file_truncate("open-1", SEGMENT);
    assert_rejected("open-1");
}

static void test_open_lengths(void **state KW_UNUSED) {
    static const size_t cuts[] = {3, 8, OPEN_1 + 4, OPEN_2 + 20, OPEN_3 - 8, OPEN_3 + 30, OPEN_END - 1};
    for (unsigned i = 0; i < KW_ARRAY_LEN(cuts); i++) {
        dir_copy(segments, dir);
        file_truncate("open-1", cuts[i]);
        assert_rejected("open-1");
    }
    static const size_t ends[] = {OPEN_END, OPEN_END + 1, OPEN_END + 8, OPEN_END + 15, OPEN_END + 16};
    for (unsigned i = 0; i < KW_ARRAY_LEN(ends); i++) {
        dir_copy(segments, dir);
        file_truncate("open-1", ends[i]);
        assert_accepted(15);
    }
    dir_copy(segments, dir);
    file_truncate("open-1", 0);
    assert_accepted(11);
}

/* libraft fills a segment to within 0, 8, 16 or 24 bytes of its end. */
static void test_open_accepts_full_segment(void **state KW_UNUSED) {
    for (unsigned rest = 0; rest <= 24; rest += 8) {
        char steps[64];
        size_t used = 8 + 7 * (32 + MEBIBYTE) + 32;
        snprintf(steps, sizeof(steps), "t2 a1x1048576 a1x1048576 a1x1048576 a1x1048576 a1x1048576");
        dir_remove(dir);
        assert_int_equal(mkdir(dir, 0700), 0);
        assert_true(run_libraft(dir, "b"));
        char all[160];
        snprintf(all, sizeof(all), "%s a1x1048576 a1x1048576 a1x%zu", steps, SEGMENT - used - rest);
        assert_true(run_libraft(dir, all));
        assert_true(file_exists("open-1"));
        assert_accepted(9);
    }
}

/* Creates two open segments with entries, as after a crash before the first was closed. */
static void setup_two_open_segments(void) {
    dir_copy(segments, dir);
    file_rename("open-3", "open-4");
    file_rename("open-2", "open-3");
    file_rename("open-1", "open-2");
    file_rename(CLOSED_10, "open-1");
}

static void test_open_two_in_use(void **state KW_UNUSED) {
    setup_two_open_segments();
    assert_accepted(15);
    setup_two_open_segments();
    file_truncate("open-1", SEGMENT);
    assert_accepted(15);
    setup_two_open_segments(); /* a torn write in the first makes the second's indexes unknown */
    file_truncate("open-1", SEGMENT);
    file_write("open-1", 1024, "x", 1);
    assert_rejected("open-");
    setup_two_open_segments(); /* the first is empty */
    file_truncate("open-1", 0);
    file_truncate("open-1", SEGMENT);
    assert_rejected("open-2");
}

static void test_open_rejects_decreasing_terms(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    assert_true(run_libraft(dir, "t5 a1x64 e4 a1x64"));
    assert_rejected("open-1");
}

static void test_open_rejects_missing_segment(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    file_import(segments, CLOSED_10, "open-3");
    file_remove("open-2");
    assert_rejected("open-3");
    dir_copy(segments, dir);
    file_remove("open-2"); /* unused segments may be missing */
    assert_accepted(15);
}

/* ---- term and vote ---- */

static void test_rejects_corrupt_metadata(void **state KW_UNUSED) {
    /* Versions 1 (term 1), 2 and 3 (term 2), 4 and 5 (term 3): the first file holds 5, the second 4. */
    static const struct {
        const char *file;
        size_t place;
    } flips[] = {{"metadata1", 0},  {"metadata2", 0},  {"metadata1", 8},  {"metadata2", 8},  {"metadata1", 14},
                 {"metadata2", 15}, {"metadata2", 16}, {"metadata2", 20}, {"metadata2", 24}, {"metadata2", 31}};
    dir_copy(segments, dir);
    for (unsigned i = 0; i < KW_ARRAY_LEN(flips); i++) {
        file_flip(flips[i].file, flips[i].place, 2);
        assert_rejected("metadata");
        file_flip(flips[i].file, flips[i].place, 2);
    }
    for (unsigned i = 1; i <= 2; i++) {
        const char *file = i == 1 ? "metadata1" : "metadata2";
        dir_copy(segments, dir);
        file_truncate(file, 31);
        assert_rejected(file);
        dir_copy(segments, dir);
        file_truncate(file, 33);
        assert_rejected(file);
        dir_copy(segments, dir);
        file_zero(file, 0, 32);
        assert_rejected(file);
        dir_copy(segments, dir);
        file_remove(file);
        assert_rejected(file);
    }
    dir_copy(segments, dir);
    file_remove("metadata1");
    file_remove("metadata2");
    assert_rejected("metadata1 and metadata2");
    /* A new term must start without a vote. */
    dir_copy(segments, dir);
    assert_true(run_libraft(dir, "t4"));
    file_write("metadata2", 24, "\7", 1);
    assert_rejected("metadata2");
    /* Both files are valid but older than the log. */
    dir_remove(dir);
    assert_int_equal(mkdir(dir, 0700), 0);
    assert_true(run_libraft(dir, "b"));
    for (unsigned i = 0; i < 3; i++) {
        static const char *const closed[] = {CLOSED_2, CLOSED_6, CLOSED_10};
        file_import(segments, closed[i], closed[i]);
    }
    assert_rejected("metadata1 and metadata2");
}

/* The second write creates metadata2. */
static void test_metadata_first_writes(void **state KW_UNUSED) {
    static const size_t lengths[] = {0, 8, 31, 32};
    for (unsigned i = 0; i < KW_ARRAY_LEN(lengths); i++) {
        dir_remove(dir);
        assert_int_equal(mkdir(dir, 0700), 0);
        assert_true(run_libraft(dir, "b"));
        assert_accepted(1);
        file_write("metadata2", 0, "", 0);
        file_truncate("metadata2", lengths[i]);
        assert_accepted(1);
        assert_true(run_libraft(dir, "t2 v7 a1x8"));
        assert_accepted(2);
    }
}

/*
 * To vote, libraft rewrites the term without a vote and then writes the vote. A crash between the two writes must not
 * lose an earlier vote.
 */
static void test_vote_survives_term_rewrite(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    assert_true(run_libraft(dir, "t3"));
    assert_accepted(15);
    assert_int_equal(result->vote, 7);
    assert_true(run_libraft(dir, "t4"));
    assert_accepted(15);
    assert_int_equal(result->vote, 0);
}

/* ---- snapshots ---- */

static void test_rejects_corrupt_snapshot_meta(void **state KW_UNUSED) {
    dir_copy(snapshots, dir);
    const char *meta = file_find("snapshot-3-17-", ".meta");
    for (size_t pos = 0; pos < file_size(meta); pos++) {
        file_flip(meta, pos, (unsigned)(pos % 8));
        assert_rejected(meta);
        file_flip(meta, pos, (unsigned)(pos % 8));
    }
    file_truncate(meta, 40);
    assert_rejected(meta);
    file_truncate(meta, 10);
    assert_rejected(meta);
    file_truncate(meta, 0);
    assert_rejected(meta);
    dir_copy(snapshots, dir);
    file_truncate(meta, file_size(meta) + 1);
    assert_rejected(meta);
}

static void test_incomplete_snapshot(void **state KW_UNUSED) {
    dir_copy(snapshots, dir);
    file_truncate(file_find("snapshot-3-17-", ""), 0);
    assert_rejected("snapshot-3-17-");
    /* A snapshot without its .meta file is ignored. The log still has all entries. */
    dir_copy(snapshots, dir);
    file_remove(file_find("snapshot-3-17-", ".meta"));
    assert_accepted(19);
    assert_int_equal(found.snapshot_index, 8);
    dir_copy(installed, dir);
    file_remove(file_find("snapshot-3-40-", ".meta"));
    assert_rejected(".meta");
    dir_copy(installed, dir);
    file_remove("open-1");
    file_remove(file_find("snapshot-3-40-", ".meta"));
    assert_rejected(".meta");
    /* An installation interrupted between its two files. */
    dir_copy(segments, dir);
    file_write("snapshot-3-40-1234.meta", 0, "x", 1);
    assert_accepted(15);
}

static void test_rejects_snapshot_term_mismatch(void **state KW_UNUSED) {
    dir_copy(snapshots, dir);
    char from[256], to[256];
    const char *suffixes[] = {"", ".meta"};
    for (unsigned i = 0; i < 2; i++) {
        snprintf(from, sizeof(from), "%s", file_find("snapshot-3-17-", suffixes[i]));
        snprintf(to, sizeof(to), "snapshot-2-17-%s", from + strlen("snapshot-3-17-"));
        file_rename(from, to);
    }
    file_remove(file_find("snapshot-3-8-", ""));
    assert_rejected("its snapshot has term 2");
}

/* Entries covered by a snapshot may be missing. */
static void test_snapshot_covers_a_gap(void **state KW_UNUSED) {
    dir_copy(snapshots, dir);
    file_remove(CLOSED_6);
    assert_accepted(19);
    assert_int_equal(found.first, 10);
    dir_copy(snapshots, dir);
    file_remove(file_find("snapshot-3-17-", ""));
    file_remove(CLOSED_10);
    assert_rejected("0000000000000012-");
}

/* ---- crash recovery ---- */

/* The log was truncated, but the original segment still exists. */
static void test_recovers_from_interrupted_truncation(void **state KW_UNUSED) {
    static const char shorter[] = "0000000000000012-0000000000000012", longer[] = "0000000000000012-0000000000000015";
    char kept[PATH_SIZE * 2];
    snprintf(kept, sizeof(kept), "%s/kept", base);
    dir_copy(segments, dir);
    assert_true(run_libraft(dir, "t4")); /* closes the open segment */
    dir_copy(dir, kept);
    assert_true(run_libraft(dir, "r13 a1x64")); /* libraft appends after the truncation completes */
    assert_true(file_exists(shorter) && !file_exists(longer));
    assert_accepted(13);
    dir_copy(kept, dir);
    assert_true(run_libraft(dir, "r13 a1x64"));
    file_remove("open-1");
    file_import(kept, longer, longer);
    assert_accepted(15);
    assert_true(file_exists(longer) && !file_exists(shorter));
    /* The same name with different entries. */
    file_import(segments, CLOSED_1, shorter);
    assert_rejected(shorter);
    dir_remove(kept);
}

/* A snapshot from the leader was written, but the segments that it replaces still exist. */
static void test_recovers_from_interrupted_install(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    assert_true(run_libraft(dir, "t4 i30 p2"));
    assert_false(file_exists(CLOSED_2));
    static const char *const closed[] = {CLOSED_1, CLOSED_2, CLOSED_6, CLOSED_10};
    for (unsigned i = 0; i < KW_ARRAY_LEN(closed); i++) {
        file_import(segments, closed[i], closed[i]);
    }
    assert_true(file_exists("open-2"));
    assert_accepted(30);
    assert_false(file_exists(CLOSED_10));
    /* Entries after the snapshot keep their indexes. */
    assert_true(run_libraft(dir, "a20x64"));
    assert_accepted(50);
    /* If the old segments remained, libraft would number the new entries after them. */
    for (unsigned i = 0; i < KW_ARRAY_LEN(closed); i++) {
        file_import(segments, closed[i], closed[i]);
    }
    assert_accepted(50);
    dir_copy(installed, dir);
    for (unsigned i = 0; i < KW_ARRAY_LEN(closed); i++) {
        file_import(segments, closed[i], closed[i]);
    }
    assert_rejected("open-");
}

/* A rejected directory is not modified. */
static void test_rejection_changes_nothing(void **state KW_UNUSED) {
    dir_copy(segments, dir);
    file_truncate("open-1", OPEN_END + 8); /* would be repaired */
    file_flip(CLOSED_2, 100, 1);
    assert_rejected(CLOSED_2);
    assert_int_equal(file_size("open-1"), OPEN_END + 8);
}

/* ---- read-only inspection ---- */

/* Writes the identity file. If `begun` is false, it simulates an interrupted first start. */
static void identity_write(bool begun) {
    struct kw_disk_identity identity = {.id = ID, .incarnation = 1, .begun = begun};
    snprintf(identity.cluster, sizeof(identity.cluster), "main");
    int fd = open(dir, O_RDONLY | O_DIRECTORY);
    assert_true(fd >= 0);
    assert_int_equal(kw_disk_identity_write(fd, &identity), 0);
    close(fd);
}

static void setup_truncated_tail(void) {
    dir_copy(segments, dir);
    file_truncate("open-1", OPEN_END + 8);
}

static void setup_empty_segment(void) {
    dir_copy(segments, dir);
    file_truncate("open-1", 0);
}

static void setup_torn_first_write(void) {
    uint8_t part[SECTOR];
    memset(part, 'x', sizeof(part));
    dir_copy(segments, dir);
    file_truncate("open-1", 0);
    file_truncate("open-1", SEGMENT);
    file_write("open-1", SECTOR, part, sizeof(part));
}

static void setup_rewritten_term(void) {
    dir_copy(segments, dir);
    assert_true(run_libraft(dir, "t3"));
}

static void setup_partial_truncation(void) {
    char longer[PATH_SIZE * 2];
    snprintf(longer, sizeof(longer), "%s/longer", base);
    dir_copy(segments, dir);
    assert_true(run_libraft(dir, "t4")); /* closes the open segment */
    dir_copy(dir, longer);
    assert_true(run_libraft(dir, "r13 a1x64"));
    file_remove("open-1");
    file_import(longer, CLOSED_12, CLOSED_12);
    dir_remove(longer);
}

static void setup_partial_install(void) {
    static const char *const closed[] = {CLOSED_1, CLOSED_2, CLOSED_6, CLOSED_10};
    dir_copy(segments, dir);
    assert_true(run_libraft(dir, "t4 i30"));
    for (unsigned i = 0; i < KW_ARRAY_LEN(closed); i++) file_import(segments, closed[i], closed[i]);
}

/* Inspection accepts repairable damage without touching it. Startup then repairs it, and libraft loads the log. */
static void test_inspect_repairs_nothing(void **state KW_UNUSED) {
    static const struct {
        void (*setup)(void);
        bool begun;
        uint64_t last;
    } cases[] = {
        {setup_truncated_tail, true, 15},     {setup_truncated_tail, false, 15}, /* identity needs an update too */
        {setup_empty_segment, true, 11},      {setup_torn_first_write, true, 11}, {setup_rewritten_term, true, 15},
        {setup_partial_truncation, true, 15}, {setup_partial_install, true, 30},
    };
    struct kw_str before = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        enum kw_disk_found state_found = KW_DISK_EMPTY;
        struct kw_disk *disk;
        cases[i].setup();
        identity_write(cases[i].begun);
        dir_describe(dir, &before);
        for (unsigned attempt = 0; attempt < 2; attempt++) {
            int code = kw_disk_check(dir, ID, "main", &state_found, why, sizeof(why));
            if (code != 0) fail_msg("case %zu: %s", i, why);
            assert_int_equal(state_found, KW_DISK_EXISTING);
            assert_dir_unchanged(dir, &before);
        }
        state_found = KW_DISK_EMPTY;
        if (kw_disk_open(&disk, dir, ID, "main", &state_found, why, sizeof(why)) != 0) fail_msg("case %zu: %s", i, why);
        assert_int_equal(state_found, KW_DISK_EXISTING);
        kw_disk_close(disk);
        assert_accepted(cases[i].last);
    }
    kw_str_deinit(&before);
}

/* ---- random corruption ---- */

static uint64_t seed;

static uint64_t next_random(void) {
    seed ^= seed << 13;
    seed ^= seed >> 7;
    seed ^= seed << 17;
    return seed;
}

/* A flipped bit must be rejected or lose nothing. A zeroed sector must be rejected or leave an intact log prefix. */
static void test_random_corruption(void **state KW_UNUSED) {
    static const char *const files[] = {CLOSED_1, CLOSED_2, CLOSED_6, CLOSED_10, "open-1"};
    unsigned accepted_count = 0, rejected_count = 0;
    for (unsigned round = 1; round <= 120; round++) {
        const char *file = files[round % KW_ARRAY_LEN(files)];
        seed = round * 0x9e3779b97f4a7c15U;
        dir_copy(segments, dir);
        size_t size = strncmp(file, "open", 4) == 0 ? OPEN_END + 600 : file_size(file);
        size_t pos = next_random() % size;
        bool flip = round % 3 != 0;
        if (flip) {
            file_flip(file, pos, (unsigned)(next_random() % 8));
        } else {
            size_t first = pos / SECTOR * SECTOR, rest = file_size(file) - first;
            file_zero(file, first, rest < SECTOR ? rest : SECTOR);
        }
        int code = scan();
        if (code != 0) {
            rejected_count++;
            continue;
        }
        accepted_count++;
        if (!run_libraft(dir, NULL)) fail_msg("round %u: libraft does not load it (%d)", round, result->code);
        assert_int_equal(result->mismatches, 0);
        assert_int_equal(result->count, found.last);
        if (flip) assert_int_equal(result->count, 15);
        assert_true(result->count >= 11);
    }
    assert_true(rejected_count >= 80 && accepted_count > 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_accepts_intact_log),
        cmocka_unit_test(test_accepts_empty_directory),
        cmocka_unit_test(test_closed_rejects_bit_flips),
        cmocka_unit_test(test_closed_rejects_wrong_length),
        cmocka_unit_test(test_closed_rejects_zeroed_sector),
        cmocka_unit_test(test_closed_rejects_missing_segment),
        cmocka_unit_test(test_closed_rejects_wrong_name),
        cmocka_unit_test(test_closed_rejects_decreasing_terms),
        cmocka_unit_test(test_open_rejects_flips_in_early_batches),
        cmocka_unit_test(test_open_rejects_flips_in_last_batch),
        cmocka_unit_test(test_open_stray_bit_after_log),
        cmocka_unit_test(test_open_accepts_torn_write),
        cmocka_unit_test(test_open_rejects_hole_before_valid_batch),
        cmocka_unit_test(test_open_first_write_torn),
        cmocka_unit_test(test_open_lengths),
        cmocka_unit_test(test_open_accepts_full_segment),
        cmocka_unit_test(test_open_two_in_use),
        cmocka_unit_test(test_open_rejects_decreasing_terms),
        cmocka_unit_test(test_open_rejects_missing_segment),
        cmocka_unit_test(test_rejects_corrupt_metadata),
        cmocka_unit_test(test_metadata_first_writes),
        cmocka_unit_test(test_vote_survives_term_rewrite),
        cmocka_unit_test(test_rejects_corrupt_snapshot_meta),
        cmocka_unit_test(test_incomplete_snapshot),
        cmocka_unit_test(test_rejects_snapshot_term_mismatch),
        cmocka_unit_test(test_snapshot_covers_a_gap),
        cmocka_unit_test(test_recovers_from_interrupted_truncation),
        cmocka_unit_test(test_recovers_from_interrupted_install),
        cmocka_unit_test(test_rejection_changes_nothing),
        cmocka_unit_test(test_inspect_repairs_nothing),
        cmocka_unit_test(test_random_corruption),
    };
    return cmocka_run_group_tests(tests, setup_all, teardown_all);
}

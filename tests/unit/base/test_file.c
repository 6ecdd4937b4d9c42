/* Reading and atomically replacing files. Each test runs in an empty directory, and must leave only "file" there. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/base.h"
#include "base/error.h"
#include "base/file.h"

static char directory[64];

static int enter_directory(void **state KW_UNUSED) {
    strcpy(directory, "/tmp/keyway-file-XXXXXX");
    umask(022);
    return mkdtemp(directory) ? chdir(directory) : -1;
}

static int remove_directory(void **state KW_UNUSED) {
    return unlink("file") || chdir("/") || rmdir(directory) ? -1 : 0;
}

static int replace(const char *text, struct kw_file_options options) {
    return kw_file_replace(AT_FDCWD, "file", text, strlen(text), &options);
}

static void assert_file(const char *expected, mode_t mode) {
    char text[16];
    struct stat info;
    assert_int_equal(kw_file_read_text(AT_FDCWD, "file", text, sizeof(text)), strlen(expected));
    assert_string_equal(text, expected);
    assert_int_equal(stat("file", &info), 0);
    assert_int_equal(info.st_mode & 07777, mode);
}

static void test_permissions(void **state KW_UNUSED) {
    struct stat like = {.st_mode = S_IFREG | 0660, .st_uid = getuid(), .st_gid = getgid()};
    assert_int_equal(replace("private", (struct kw_file_options){0}), 0);
    assert_file("private", 0600);
    assert_int_equal(replace("masked", (struct kw_file_options){.suffix = ".new", .mode = 0666}), 0);
    assert_file("masked", 0644);
    assert_int_equal(replace("", (struct kw_file_options){.like = &like}), 0);
    assert_file("", 0660);
}

static void test_ignores_mode_of_stale_temporary_file(void **state KW_UNUSED) {
    int dir_fd = open(".", O_RDONLY | O_DIRECTORY);
    close(creat("file.new", 0644));
    assert_int_equal(
        kw_file_replace(dir_fd, "file", "new", 3, &(struct kw_file_options){.suffix = ".new", .mode = 0600}), 0);
    assert_file("new", 0600);
    close(dir_fd);
}

static void test_exclusive_keeps_an_existing_file(void **state KW_UNUSED) {
    assert_int_equal(replace("old", (struct kw_file_options){.exclusive = true}), 0);
    assert_int_equal(replace("new", (struct kw_file_options){.exclusive = true}), KW_EIO);
    assert_int_equal(errno, EEXIST);
    assert_file("old", 0600);
}

static void test_a_failed_write_keeps_the_old_version(void **state KW_UNUSED) {
    const char *step = NULL;
    struct rlimit limit;
    assert_int_equal(replace("old", (struct kw_file_options){0}), 0);
    signal(SIGXFSZ, SIG_IGN);
    getrlimit(RLIMIT_FSIZE, &limit);
    setrlimit(RLIMIT_FSIZE, &(struct rlimit){4, limit.rlim_max});
    int rc = replace("too long", (struct kw_file_options){.failed_step = &step}), error = errno;
    setrlimit(RLIMIT_FSIZE, &limit);
    assert_int_equal(rc, KW_EIO);
    assert_int_equal(error, EFBIG);
    assert_string_equal(step, "write the new version of");
    assert_file("old", 0600);
}

static void test_reading_truncates_and_reports_errors(void **state KW_UNUSED) {
    char text[4] = "xyz";
    assert_int_equal(kw_file_read_text(AT_FDCWD, "file", text, sizeof(text)), KW_EIO);
    assert_int_equal(errno, ENOENT);
    assert_string_equal(text, "");
    assert_int_equal(replace("abcdef", (struct kw_file_options){0}), 0);
    assert_int_equal(kw_file_read_text(AT_FDCWD, "file", text, sizeof(text)), 3);
    assert_string_equal(text, "abc");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_permissions, enter_directory, remove_directory),
        cmocka_unit_test_setup_teardown(test_ignores_mode_of_stale_temporary_file, enter_directory, remove_directory),
        cmocka_unit_test_setup_teardown(test_exclusive_keeps_an_existing_file, enter_directory, remove_directory),
        cmocka_unit_test_setup_teardown(test_a_failed_write_keeps_the_old_version, enter_directory, remove_directory),
        cmocka_unit_test_setup_teardown(test_reading_truncates_and_reports_errors, enter_directory, remove_directory),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

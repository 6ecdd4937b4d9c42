/* Tests the lock on a local cluster's directory (cli/lib/local_state.h). Each holder is a separate process. */
#include <setjmp.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/error.h"
#include "cli/lib/local_state.h"

struct fixture {
    char dir[64];
    int end[2];   /* the test closes this pipe to make the children exit */
    int ready[2]; /* each child writes a byte when it is ready */
};

static int setup(void **state) {
    struct fixture *f = calloc(1, sizeof(*f));
    snprintf(f->dir, sizeof(f->dir), "/tmp/keyway-lock-XXXXXX");
    *state = f;
    return !mkdtemp(f->dir) || pipe(f->end) || pipe(f->ready);
}

static int teardown(void **state) {
    struct fixture *f = *state;
    char path[100];
    snprintf(path, sizeof(path), "%s/local.lock", f->dir);
    unlink(path);
    int err = rmdir(f->dir);
    for (int i = 0; i < 2; i++) {
        if (f->end[i] >= 0) close(f->end[i]);
        close(f->ready[i]);
    }
    free(f);
    return err;
}

/* Signals readiness from a child, then blocks until the test closes the pipe. */
static void wait_for_release(const struct fixture *f) {
    char byte;
    close(f->end[1]);
    (void)!write(f->ready[1], "r", 1);
    (void)!read(f->end[0], &byte, 1);
}

static void wait_ready(const struct fixture *f) {
    char byte;
    assert_int_equal(read(f->ready[0], &byte, 1), 1);
}

static void release_children(struct fixture *f) {
    close(f->end[1]);
    f->end[1] = -1;
}

static void test_lock_is_exclusive(void **state) {
    struct fixture *f = *state;
    pid_t holder = -1;
    pid_t child = fork();
    if (child == 0) {
        if (kw_cli_local_state_lock(f->dir, &holder) < 0) _exit(1);
        wait_for_release(f);
        _exit(0);
    }
    wait_ready(f);
    assert_int_equal(kw_cli_local_state_lock(f->dir, &holder), KW_ELIMIT);
    assert_int_equal(holder, child);
    release_children(f);
    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
    int lock = kw_cli_local_state_lock(f->dir, &holder);
    assert_true(lock >= 0);
    assert_int_equal(holder, 0);
    close(lock);
}

/* A child of `local up` that has not called exec yet can briefly outlive its parent. */
static void test_child_does_not_inherit_lock(void **state) {
    struct fixture *f = *state;
    pid_t holder = -1;
    pid_t parent = fork();
    if (parent == 0) {
        if (kw_cli_local_state_lock(f->dir, &holder) < 0) _exit(1);
        if (fork() == 0) wait_for_release(f);
        _exit(0);
    }
    int status;
    assert_int_equal(waitpid(parent, &status, 0), parent);
    assert_int_equal(status, 0);
    wait_ready(f); /* the child is still running */
    int lock = kw_cli_local_state_lock(f->dir, &holder);
    assert_true(lock >= 0);
    close(lock);
    release_children(f);
}

static void test_missing_directory_fails(void **state KW_UNUSED) {
    pid_t holder = -1;
    assert_int_equal(kw_cli_local_state_lock("/nowhere/at/all", &holder), KW_EIO);
    assert_int_equal(holder, 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_lock_is_exclusive, setup, teardown),
        cmocka_unit_test_setup_teardown(test_child_does_not_inherit_lock, setup, teardown),
        cmocka_unit_test(test_missing_directory_fails),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

/* Tests raft/aio.c: io_destroy is offloaded, and other system calls keep their arguments and errors. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <linux/aio_abi.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/base.h"
#include "raft/aio.h"

/* The kernel rejects an invalid context, but an offloaded call cannot report that. */
static void test_only_io_destroy_is_offloaded(void **state KW_UNUSED) {
    aio_context_t context = 0;
    assert_int_equal(syscall(SYS_io_destroy, 4096L), -1);
    kw_aio_offload();
    assert_int_equal(syscall(SYS_io_destroy, 4096L), 0);
    assert_int_equal(syscall(SYS_io_setup, 8L, &context), 0);
    assert_int_equal(syscall(SYS_io_destroy, context), 0);
    assert_int_equal(syscall(SYS_getpid), getpid());
    errno = 0;
    assert_int_equal(syscall(SYS_close, -1L), -1);
    assert_int_equal(errno, EBADF);
}

/* splice takes six arguments, the maximum. */
static void test_forwards_all_arguments(void **state KW_UNUSED) {
    int from[2], to[2];
    char got[8] = "";
    assert_int_equal(pipe(from), 0);
    assert_int_equal(pipe(to), 0);
    assert_int_equal(write(from[1], "splice", 6), 6);
    assert_int_equal(syscall(SYS_splice, (long)from[0], NULL, (long)to[1], NULL, 6L, 0L), 6);
    assert_int_equal(read(to[0], got, sizeof(got)), 6);
    assert_string_equal(got, "splice");
    close(from[0]), close(from[1]), close(to[0]), close(to[1]);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_io_destroy_is_offloaded),
        cmocka_unit_test(test_forwards_all_arguments),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

/*
 * A preloaded library that provides the kernel's asynchronous I/O, which libraft requires and QEMU's user mode lacks.
 * A write completes inside io_submit. A context is a pipe, which holds the events of the completed writes.
 */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* A context's ID holds both ends of its pipe. */
union context {
    long id;
    int pipe[2];
};

static long setup(union context *context) {
    return pipe2(context->pipe, O_CLOEXEC | O_NONBLOCK);
}

static long destroy(union context context) {
    if (close(context.pipe[0]) != 0) return -1;
    return close(context.pipe[1]);
}

static ssize_t perform(const struct iocb *request) {
    int fd = (int)request->aio_fildes;
    void *buffer = (void *)request->aio_buf;
    if (request->aio_lio_opcode == IOCB_CMD_PWRITE) return pwrite(fd, buffer, request->aio_nbytes, request->aio_offset);
    if (request->aio_lio_opcode != IOCB_CMD_PWRITEV) abort();
    return pwritev(fd, buffer, (int)request->aio_nbytes, request->aio_offset);
}

static long submit(union context context, long count, struct iocb **requests) {
    for (long i = 0; i < count; i++) {
        const struct iocb *request = requests[i];
        ssize_t written = perform(request);
        struct io_event event = {
            .data = request->aio_data, .obj = (__u64)request, .res = written < 0 ? -errno : written};
        if (write(context.pipe[1], &event, sizeof(event)) != sizeof(event)) abort();
        if (request->aio_flags & IOCB_FLAG_RESFD) eventfd_write((int)request->aio_resfd, 1);
    }
    return count;
}

static long get_events(union context context, long max, struct io_event *events) {
    ssize_t len = read(context.pipe[0], events, (size_t)max * sizeof(*events));
    return len < 0 ? 0 : len / (ssize_t)sizeof(*events);
}

long syscall(long number, ...) {
    long args[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) args[i] = va_arg(list, long);
    va_end(list);

    union context context = {.id = args[0]};
    if (number == SYS_io_setup) return setup((void *)args[1]);
    if (number == SYS_io_destroy) return destroy(context);
    if (number == SYS_io_submit) return submit(context, args[1], (void *)args[2]);
    if (number == SYS_io_getevents) return get_events(context, args[2], (void *)args[3]);
    long (*next)(long, ...) = dlsym(RTLD_NEXT, "syscall");
    return next(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}

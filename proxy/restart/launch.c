/* Keeps the original command line and environment for the life of the process. */
#include "proxy/restart/launch.h"

#include <sys/auxv.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "proxy/restart/format.h"

static struct kw_args arguments, environment;

void kw_launch_remember(int argc, char **argv) {
    for (int i = 0; i < argc; i++) kw_args_add_text(&arguments, argv[i]);
    for (char **entry = environ; *entry; entry++) {
        if (!kw_starts_with(*entry, strlen(*entry), KW_RESTART_VARIABLE "=")) kw_args_add_text(&environment, *entry);
    }
    kw_args_add_text(&environment, KW_RESTART_VARIABLE "=1");
}

void kw_launch_forget(void) {
    kw_args_deinit(&arguments);
    kw_args_deinit(&environment);
}

const char *kw_launch_path(void) {
    return (const char *)getauxval(AT_EXECFN); /* NOLINT(performance-no-int-to-ptr) */
}

/* Returns a NULL-terminated array that borrows the strings. The caller frees it. */
static char **as_vector(const struct kw_args *list) {
    char **vector = (char **)kw_calloc(list->argc + 1, sizeof(*vector));
    for (size_t i = 0; i < list->argc; i++) vector[i] = (char *)list->argv[i].data;
    return vector;
}

int kw_launch(uv_loop_t *loop, uv_process_t *child, uv_exit_cb on_exit, int control_fd, int errors_fd) {
    uv_stdio_container_t fds[] = {
        [STDIN_FILENO] = {.flags = UV_IGNORE},
        [STDOUT_FILENO] = {.flags = UV_INHERIT_FD, .data.fd = STDOUT_FILENO},
        [STDERR_FILENO] = {.flags = UV_INHERIT_FD, .data.fd = errors_fd},
        [KW_RESTART_CONTROL_FD] = {.flags = UV_INHERIT_FD, .data.fd = control_fd},
        [KW_RESTART_STDERR_FD] = {.flags = UV_INHERIT_FD, .data.fd = STDERR_FILENO},
    };
    uv_process_options_t options = {
        .exit_cb = on_exit,
        .file = kw_launch_path(),
        .args = as_vector(&arguments),
        .env = as_vector(&environment),
        .stdio_count = sizeof(fds) / sizeof(fds[0]),
        .stdio = fds,
    };
    int err = uv_spawn(loop, child, &options);
    kw_free((void *)options.args);
    kw_free((void *)options.env);
    return err;
}

/* Starts another keyway-proxy with this process's path, arguments and environment. Main thread only. */
#ifndef KW_PROXY_RESTART_LAUNCH_H
#define KW_PROXY_RESTART_LAUNCH_H

#include <uv.h>

/* Copies the arguments and the environment. Call it before the configuration is loaded, which erases their secrets. */
void kw_launch_remember(int argc, char **argv);
/* Frees the copies. */
void kw_launch_forget(void);

/* Returns the path that started this process. Symbolic links are not resolved, because an upgrade may change them. */
const char *kw_launch_path(void);

/*
 * Starts the program with the descriptors of restart/format.h, which stay open in the caller. Returns 0 or a libuv
 * error. In either case, the caller must close `child`. `on_exit` is for the launched process, which exits after a
 * fork.
 */
int kw_launch(uv_loop_t *loop, uv_process_t *child, uv_exit_cb on_exit, int control_fd, int errors_fd);

#endif

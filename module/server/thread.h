/* Starts the module's own threads. */
#pragma once

/* Starts a thread that lasts as long as the process, and receives no signals. Returns 0 or an errno value. */
int kw_server_thread_start(void *(*run)(void *unused));

/* Tells the metadata nodes when a blocked server gets from one command to the next. Main thread only. */
#pragma once

#include <stdatomic.h>

#include "module/server/api.h"

/* Set while one iteration of the event loop takes long. Only the thread in progress.c changes it. */
extern atomic_bool kw_progress_is_blocked;

/* Call this from the filter, before a command that the module has not sent itself, while that flag is set. */
void kw_progress_on_command(void);
/* Call this after each sleep of the event loop. */
void kw_progress_on_loop(void);
/* Stops the reports to a client that has disconnected, if it gets any. */
void kw_progress_forget_client(uint64_t client_id);

/*
 * KW.LEASE PROGRESS. After the reply OK, the connection carries only reports, which bypass RESP and TLS. The caller
 * must send nothing more. Fails with TRYAGAIN while the server is busy or short of resources, and with ERR if
 * CLIENT has been renamed.
 */
int kw_progress_subscribe(rm_context *context);

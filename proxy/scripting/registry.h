/*
 * Shares script source among proxies through the metadata service. A script loaded through one proxy can be called
 * through any other, even after that proxy has restarted and the nodes have lost the script:
 *
 *   SCRIPT LOAD   is sent to the nodes once the service has the source
 *   EVAL          is sent immediately, and its source is stored in the background
 *   EVALSHA       waits for the source if this process does not have it
 *   SCRIPT FLUSH  waits until every proxy has cleared its cache
 *
 * A waiting command stays in its session's input. Without a metadata service, only the scripts that this process has
 * seen are available. Call on the worker's thread.
 */
#pragma once

#include "base/arg.h"

struct kw_call;
struct kw_session;
struct kw_worker;

enum kw_script_readiness {
    KW_SCRIPT_READY,
    KW_SCRIPT_WAITING,  /* the session is resumed later to retry the command */
    KW_SCRIPT_REJECTED, /* the error has been sent to the client */
};

/*
 * Call before running a KW_CMD_NOSCRIPT command, with the client's original arguments. If the command calls a script or
 * function, sets call->script, call->variant and call->plan.
 */
enum kw_script_readiness kw_scripting_registry_prepare(struct kw_call *call);
/* Resets the session's wait state after the command has run or been rejected. */
void kw_scripting_registry_reset(struct kw_session *session);

/* Removes a script that a node could not compile, also from the service, so that SCRIPT EXISTS does not report it. */
void kw_scripting_registry_forget(struct kw_worker *worker, struct kw_arg text);

/* Periodically reports the scripts in use, so that the service retains them. Call about 10 times per second. */
void kw_scripting_registry_tick(struct kw_worker *worker);
/* Create and free the worker's state, before its loop starts and after it has exited. */
void kw_scripting_registry_init(struct kw_worker *worker);
void kw_scripting_registry_deinit(struct kw_worker *worker);

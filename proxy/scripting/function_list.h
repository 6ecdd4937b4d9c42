/*
 * Keeps a worker's copy of the nodes' function libraries current. Calls run that copy, and never a node's own.
 *
 * The copy is a lease. A call may use it only if it was requested less than KW_FUNCTION_LEASE_US before the call
 * arrived. In return, the reply to a change of the libraries waits that long (libraries.h). Any later call therefore
 * runs the new code, through every proxy, although proxies do not know of each other. Worker thread only.
 */
#pragma once

#include "base/base.h"
#include "proxy/scripting/registry.h"

enum { KW_FUNCTION_LEASE_US = 100 * 1000 };

/*
 * Returns KW_SCRIPT_READY if the worker's list may be used for this FCALL. `is_known` says whether the list has the
 * function. Rejects the call if no shard can be listed.
 */
enum kw_script_readiness kw_scripting_function_list_await(struct kw_call *call, bool is_known);

/* Makes the session's later calls wait for the reply to its current command, which changes the libraries. */
void kw_scripting_function_list_note_change(struct kw_session *session);

/* Takes the sum of all shards' stamps, as just read. Returns for how long no library has been replaced, at least. */
uint64_t kw_scripting_function_list_age_us(struct kw_worker *worker, uint64_t stamps);

/* Call it at EXEC. Returns true if the calls were queued with a list that may be outdated, and must be replayed. */
bool kw_scripting_function_list_outdates(struct kw_session *session);

/* Call it about 10 times per second. */
void kw_scripting_function_list_tick(struct kw_worker *worker);
void kw_scripting_function_list_init(struct kw_worker *worker);
void kw_scripting_function_list_deinit(struct kw_worker *worker);

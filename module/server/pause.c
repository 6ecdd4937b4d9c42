/* Tracks who owns the client pause, and whether it may have postponed commands. */
#include "module/server/pause.h"

#include "module/server/call.h"
#include "module/server/info.h"

static uint64_t pause_owner;
static long long owned_pause; /* the result of kw_server_info_client_pauses() when it began */

bool kw_server_pause_begin(uint64_t owner, long long duration_ms, const char *mode) {
    if (rm.AvoidReplicaTraffic() ||
        !kw_server_call_succeeded(rm.Call(kw_context, "CLIENT", "clc", "PAUSE", duration_ms, mode), "pause clients"))
        return false;
    pause_owner = owner;
    owned_pause = kw_server_info_client_pauses();
    return true;
}

bool kw_server_pause_end(uint64_t owner) {
    return owner == pause_owner && owned_pause == kw_server_info_client_pauses() &&
           kw_server_call_succeeded(rm.Call(kw_context, "CLIENT", "c", "UNPAUSE"), "resume the clients");
}

/* The server has run all postponed commands two iterations of its event loop after the pause has ended. */
enum { LOOPS_AFTER_PAUSE = 2 };

static int loops_until_clear;

void kw_server_pause_note_command(void) {
    loops_until_clear = LOOPS_AFTER_PAUSE;
}

void kw_server_pause_on_loop(void) {
    if (loops_until_clear) loops_until_clear = rm.AvoidReplicaTraffic() ? LOOPS_AFTER_PAUSE : loops_until_clear - 1;
}

bool kw_server_pause_has_postponed(void) {
    return loops_until_clear > 0;
}

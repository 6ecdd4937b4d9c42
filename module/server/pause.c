/* The server has run all postponed commands two iterations of its event loop after the pause has ended. */
#include "module/server/pause.h"

#include "module/server/api.h"

enum { LOOPS_AFTER_PAUSE = 2 };

static int loops_until_clear;

void kw_pause_note_command(void) {
    loops_until_clear = LOOPS_AFTER_PAUSE;
}

void kw_pause_on_loop(void) {
    if (loops_until_clear) loops_until_clear = rm.AvoidReplicaTraffic() ? LOOPS_AFTER_PAUSE : loops_until_clear - 1;
}

bool kw_pause_has_postponed(void) {
    return loops_until_clear > 0;
}

/*
 * Commands that a client pause has postponed. They have passed the filter, and the server runs them later without
 * filtering them again, and without an event.
 */
#ifndef KW_MODULE_SERVER_PAUSE_H
#define KW_MODULE_SERVER_PAUSE_H

#include <stdbool.h>

/* Call it for each command that the filter sees while the server is paused. */
void kw_pause_note_command(void);
/* Call it once per iteration of the event loop. */
void kw_pause_on_loop(void);
/* Returns true if such commands may not have run yet. */
bool kw_pause_has_postponed(void);

#endif

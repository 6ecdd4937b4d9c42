/*
 * Looking on: a screen that is drawn again and again, or a line that changes, until Ctrl-C. For a command that ends by
 * itself, too, and has to tidy up or tell what it has so far. Main thread.
 */
#ifndef KW_CLI_LIB_SCREEN_H
#define KW_CLI_LIB_SCREEN_H

#include <stdbool.h>

/* From now on Ctrl-C and SIGTERM do not end the process: kw_cli_screen_ended() tells of them. */
void kw_cli_screen_watch(void);
bool kw_cli_screen_ended(void);
/* They end it again: for a command that has more to do when the looking is over. */
void kw_cli_screen_unwatch(void);

/* Waits, or until it is ended. */
void kw_cli_screen_wait(unsigned ms);

/*
 * Draws over the last screen where standard output is a terminal, whose height cuts it, and counts what is hidden.
 * Elsewhere the text follows the last one, with a line between them.
 */
void kw_cli_screen_draw(const char *text);

/* Returns the width of the terminal in columns (at least 80), or 0 if standard output is not a terminal. */
unsigned kw_cli_screen_width(void);

#endif

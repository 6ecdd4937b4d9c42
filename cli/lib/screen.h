/*
 * Terminal output that refreshes until Ctrl-C, and signal handling for commands that must clean up or print partial
 * results. Main thread.
 */
#pragma once

#include "base/base.h"

/* Catches SIGINT and SIGTERM, which then make kw_cli_screen_interrupted return true instead of killing the process. */
void kw_cli_screen_catch_signals(void);
bool kw_cli_screen_interrupted(void);

/* On a terminal, makes the q key interrupt too. The terminal's settings are restored at exit. */
void kw_cli_screen_catch_quit_key(void);

/* Sleeps for `ms`, or until interrupted. */
void kw_cli_screen_wait(unsigned ms);

/* On a terminal, redraws the screen and counts the lines that do not fit. Otherwise, appends `text` and a newline. */
void kw_cli_screen_draw(const char *text);

/* Returns the width of the terminal in columns (at least 80), or 0 if standard output is not a terminal. */
unsigned kw_cli_screen_width(void);

/* The first frame clears the terminal, and later frames overwrite it line by line. Signal handlers only set a flag. */
#include "cli/lib/screen.h"

#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "cli/lib/process.h"
#include "cli/lib/report.h"

enum { STEP_MS = 50, MIN_WIDTH = 80 };

static volatile sig_atomic_t interrupted;

static void on_signal(int sig) {
    (void)sig;
    interrupted = 1;
}

void kw_cli_screen_catch_signals(void) {
    struct sigaction action = {.sa_handler = on_signal};
    (void)sigaction(SIGINT, &action, NULL);
    (void)sigaction(SIGTERM, &action, NULL);
}

void kw_cli_screen_restore_signals(void) {
    (void)signal(SIGINT, SIG_DFL);
    (void)signal(SIGTERM, SIG_DFL);
}

bool kw_cli_screen_interrupted(void) {
    return interrupted != 0 || ferror(stdout) != 0;
}

void kw_cli_screen_wait(unsigned ms) {
    for (unsigned waited = 0; !kw_cli_screen_interrupted() && waited < ms; waited += STEP_MS) {
        kw_process_pause_ms(ms - waited < STEP_MS ? ms - waited : STEP_MS);
    }
}

static void redraw(const char *text, unsigned rows) {
    static bool cleared;
    unsigned line = 0;
    unsigned hidden = 0;
    (void)fputs(cleared ? "\033[H" : "\033[2J\033[H", stdout);
    cleared = true;
    for (const char *at = text; *at != '\0';) {
        int len = (int)strcspn(at, "\n");
        if (rows == 0 || line + 2 < rows)
            (void)printf("%.*s\033[K\n", len, at);
        else
            hidden++;
        line++;
        at += len + (at[len] == '\n');
    }
    if (hidden > 0)
        (void)printf("(%u more line%s; enlarge the window to see everything)\033[K", hidden, KW_CLI_PLURAL(hidden));
    (void)fputs("\033[J", stdout);
}

static struct winsize terminal_size(void) {
    struct winsize size = {0};
    (void)ioctl(STDOUT_FILENO, TIOCGWINSZ, &size);
    return size;
}

unsigned kw_cli_screen_width(void) {
    unsigned width = terminal_size().ws_col;
    return !isatty(STDOUT_FILENO) ? 0 : width > MIN_WIDTH ? width : MIN_WIDTH;
}

void kw_cli_screen_draw(const char *text) {
    if (isatty(STDOUT_FILENO))
        redraw(text, terminal_size().ws_row);
    else
        (void)printf("%s\n", text);
    (void)fflush(stdout);
}

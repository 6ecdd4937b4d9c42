/* The first frame clears the terminal, and later frames overwrite it line by line. Signal handlers only set a flag. */
#include "cli/lib/screen.h"

#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>

#include "base/printable.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"

enum { STEP_MS = 50, MIN_WIDTH = 80 };

static volatile sig_atomic_t interrupted;
static bool reads_keys;
static struct termios original_mode; /* valid if `reads_keys` */

static void on_signal(int sig KW_UNUSED) {
    interrupted = 1;
}

void kw_cli_screen_catch_signals(void) {
    struct sigaction action = {.sa_handler = on_signal};
    (void)sigaction(SIGINT, &action, NULL);
    (void)sigaction(SIGTERM, &action, NULL);
}

/* A background process that reads or changes its terminal is stopped. The call fails if it is not our controlling one.
 */
static bool owns_terminal(void) {
    pid_t group = tcgetpgrp(STDIN_FILENO);
    return group < 0 || group == getpgrp();
}

static void restore_terminal(void) {
    if (owns_terminal()) (void)tcsetattr(STDIN_FILENO, TCSANOW, &original_mode);
}

void kw_cli_screen_catch_quit_key(void) {
    KW_ASSERT(!reads_keys);
    if (!isatty(STDOUT_FILENO) || !owns_terminal() || tcgetattr(STDIN_FILENO, &original_mode) != 0) return;
    reads_keys = atexit(restore_terminal) == 0;
    (void)sigaction(SIGQUIT, &(struct sigaction){.sa_handler = on_signal}, NULL);
}

/* Sets the mode each time, because a shell resets it after Ctrl-Z. */
static void read_keys(void) {
    char key;
    struct termios mode = original_mode;
    struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
    if (!reads_keys || !owns_terminal()) return;
    mode.c_lflag &= ~(tcflag_t)(ICANON | ECHO);
    mode.c_cc[VMIN] = 1;
    mode.c_cc[VTIME] = 0;
    (void)tcsetattr(STDIN_FILENO, TCSANOW, &mode);
    while (poll(&input, 1, 0) > 0 && read(STDIN_FILENO, &key, 1) == 1) {
        if (key == 'q' || key == 'Q') interrupted = 1;
    }
}

bool kw_cli_screen_interrupted(void) {
    return interrupted != 0 || ferror(stdout) != 0;
}

void kw_cli_screen_wait(unsigned ms) {
    for (unsigned waited = 0; !kw_cli_screen_interrupted() && waited < ms; waited += STEP_MS) {
        kw_process_pause_ms(ms - waited < STEP_MS ? ms - waited : STEP_MS);
        read_keys();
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
    struct kw_str shown = {0};
    kw_str_append_text(&shown, "");
    kw_printable_append_lines(&shown, kw_arg_of(text));
    if (isatty(STDOUT_FILENO))
        redraw(shown.data, terminal_size().ws_row);
    else
        (void)printf("%s\n", shown.data);
    kw_str_deinit(&shown);
    (void)fflush(stdout);
}

/*
 * Tracks the change that a command is making. An interrupted command must exit even while it waits for a server, so the
 * signal handler itself prints a prepared message and exits. A step that must not be cut short blocks the signals.
 */
#include "cli/lib/change.h"

#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/printable.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"

#define UNCHANGED "No changes were made."

enum { ACTION_SIZE = 1024, MESSAGE_SIZE = 2 * ACTION_SIZE };

static const int signals[] = {SIGINT, SIGTERM};

static struct {
    const char *interrupted; /* borrowed from the command table */
    bool dry_run, json;
    struct kw_str plan; /* owned; the changes of a dry run, one per line */
} changes;

static char message[MESSAGE_SIZE]; /* written only while the signals are blocked */

/* ---- Ctrl-C */

static void on_signal(int number KW_UNUSED) {
    (void)!write(STDERR_FILENO, message, strlen(message));
    _exit(KW_EXIT_INTERRUPTED);
}

void kw_cli_change_on_interrupt(const char *fmt, ...) {
    struct sigaction action = {.sa_handler = on_signal};
    char text[MESSAGE_SIZE - sizeof("\nkeyway-cli: \n")];
    sigset_t previous;
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    (void)fflush(stdout); /* the handler cannot */

    (void)sigemptyset(&action.sa_mask);
    for (size_t i = 0; i < KW_ARRAY_LEN(signals); i++) (void)sigaddset(&action.sa_mask, signals[i]);
    (void)pthread_sigmask(SIG_BLOCK, &action.sa_mask, &previous);
    /* A terminal has echoed "^C", possibly after a progress bar. */
    (void)snprintf(message, sizeof(message), "%skeyway-cli: %s\n", isatty(STDERR_FILENO) == 1 ? "\n" : "", text);
    for (size_t i = 0; i < KW_ARRAY_LEN(signals); i++) (void)sigaction(signals[i], &action, NULL);
    (void)pthread_sigmask(SIG_SETMASK, &previous, NULL);
}

/* ---- Changes */

bool kw_cli_change_is_dry_run(void) {
    return changes.dry_run;
}

void kw_cli_change_begin_command(const char *interrupted, bool dry_run, bool json) {
    KW_ASSERT(changes.interrupted == NULL);
    KW_ASSERT(interrupted != NULL);
    changes.interrupted = interrupted;
    changes.dry_run = dry_run;
    changes.json = json;
    kw_cli_change_on_interrupt("Interrupted. " UNCHANGED);
}

bool kw_cli_change(const char *fmt, ...) {
    char raw[ACTION_SIZE], action[ACTION_SIZE];
    va_list args;
    KW_ASSERT(changes.interrupted != NULL); /* the command table must declare that this command makes changes */
    va_start(args, fmt);
    (void)vsnprintf(raw, sizeof(raw), fmt, args);
    va_end(args);
    kw_printable_copy(action, sizeof(action), kw_arg_of(raw));
    if (!changes.dry_run)
        kw_cli_change_on_interrupt("Interrupted after starting to %s. %s", action, changes.interrupted);
    else if (changes.json)
        kw_str_printf(&changes.plan, "%s\n", action);
    else
        kw_report_progress("Would %s.", action);
    return !changes.dry_run;
}

bool kw_cli_change_confirm(const char *fmt, ...) {
    FILE *out = changes.json ? stderr : stdout;
    char answer[16] = "";
    va_list args;
    va_start(args, fmt);
    (void)vfprintf(out, fmt, args);
    va_end(args);
    (void)fputs(" [y/N] ", out);
    (void)fflush(out);
    bool answered = fgets(answer, sizeof(answer), stdin) != NULL;
    answer[strcspn(answer, "\r\n")] = '\0';
    if (strcasecmp(answer, "y") == 0 || strcasecmp(answer, "yes") == 0) return true;
    (void)fputs(answered ? UNCHANGED "\n" : "\nNo changes were made. Pass --yes to skip the confirmation.\n", out);
    return false;
}

void kw_cli_change_end_command(bool succeeded) {
    if (changes.dry_run && succeeded) {
        if (!changes.json)
            (void)puts("This was a dry run. " UNCHANGED);
        else if (!kw_cli_json_was_printed()) /* a migration or a restore prints a more detailed plan */
            kw_cli_json_print(json_pack("{sb so}", "dry_run", true, "changes", kw_cli_json_lines(&changes.plan)));
    }
    kw_str_deinit(&changes.plan);
}

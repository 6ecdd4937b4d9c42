/*
 * Keyway logs no secrets or values, but Redis does: its crash report has the current command, the settings and raw
 * memory, and some of its errors quote their input. So only lines with a time of day are kept, a crash report is
 * reduced to its cause and stack trace, and a line ends where it starts to quote data.
 */
#include "cli/inspect/log_excerpt.h"

#include <errno.h>
#include <fnmatch.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/printable.h"
#include "base/secret.h"

enum { TAIL_BYTES = 1024 * 1024 };

enum section { MESSAGES, STACK_TRACE, CRASH_DATA };

/* Data follows each of these, in any case. */
static const char *const quote_starts[] = {
    "argv[",         "args beginning with", "backlog is", "during protocol error",
    "initial bytes", "string content",      ">>> ",       "Query buffer:",
};

bool kw_cli_log_excerpt_read(int fd, struct kw_str *out) {
    struct stat info;
    if (fstat(fd, &info) != 0) return false;
    if (!S_ISREG(info.st_mode)) {
        errno = ESPIPE;
        return false;
    }
    off_t start = info.st_size > TAIL_BYTES ? info.st_size - TAIL_BYTES : 0;
    char *bytes = kw_malloc(TAIL_BYTES);
    ssize_t len = pread(fd, bytes, TAIL_BYTES, start);
    for (ssize_t i = 0; i < len; i++) {
        if (bytes[i] == '\0') bytes[i] = ' '; /* a power failure can leave zeros, which would hide the later lines */
    }
    if (len > 0) {
        struct kw_arg lines = {bytes, (size_t)len};
        if (start > 0) (void)kw_arg_cut(&lines, '\n');
        kw_str_append(out, lines.data, lines.len);
    }
    kw_free(bytes);
    return len >= 0;
}

static bool matches(const char *line, const char *pattern) {
    return fnmatch(pattern, line, 0) == 0;
}

static enum section section_of(const char *line, enum section previous) {
    if (strstr(line, "------ STACK TRACE") != NULL) return STACK_TRACE;
    if (matches(line, "*------ [A-Z]* ------*")) return CRASH_DATA;
    /* A server can die before it finishes its report, so the banner of the next start ends the report too. */
    if (strstr(line, "BUG REPORT END") != NULL || strstr(line, " is starting oO0") != NULL) return MESSAGES;
    return previous;
}

static bool is_kept(const char *line, enum section section) {
    if (section == MESSAGES) return matches(line, "*[0-9]:[0-5][0-9]:[0-6][0-9]*");
    return section == STACK_TRACE;
}

/* Returns true if it has shortened the line. */
static bool cut_quoted_data(char *line) {
    bool is_cut = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(quote_starts); i++) {
        char *start = strcasestr(line, quote_starts[i]);
        if (start == NULL) continue;
        start[strlen(quote_starts[i])] = '\0';
        is_cut = true;
    }
    return is_cut;
}

/* Returns the length of the longest secret at the start of `text`, or 0. */
static size_t secret_length(const char *text, json_t *secrets) {
    size_t longest = 0;
    for (void *at = json_object_iter(secrets); at != NULL; at = json_object_iter_next(secrets, at)) {
        const char *secret = json_object_iter_key(at);
        size_t len = strlen(secret);
        if (len > longest && strncmp(text, secret, len) == 0) longest = len;
    }
    return longest;
}

static void append_masked(const char *text, json_t *secrets, struct kw_str *out) {
    while (*text != '\0') {
        size_t len = secret_length(text, secrets);
        if (len > 0) {
            kw_str_append_text(out, KW_SECRET_REDACTED);
            text += len;
        } else {
            kw_str_append(out, text, 1);
            text++;
        }
    }
}

void kw_cli_log_excerpt_redact(const char *log, json_t *secrets, struct kw_str *out) {
    enum section section = MESSAGES;
    char *copy = kw_strdup(log);
    for (char *rest = copy; rest != NULL;) {
        char *line = strsep(&rest, "\n");
        section = section_of(line, section);
        if (!is_kept(line, section)) continue;
        bool is_cut = cut_quoted_data(line);
        kw_secret_mask_urls(line);
        struct kw_str masked = {0};
        append_masked(line, secrets, &masked);
        kw_printable_append(out, (struct kw_arg){masked.data, masked.len});
        kw_str_deinit(&masked);
        kw_str_append_text(out, is_cut ? " " KW_SECRET_REDACTED "\n" : "\n");
    }
    kw_free(copy);
}

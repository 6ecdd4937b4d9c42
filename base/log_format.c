/* Log line formats. Journal entries follow https://systemd.io/JOURNAL_NATIVE_PROTOCOL/. */
#include "base/log_format.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <syslog.h>
#include <time.h>
#include <unistd.h>

#include "base/json.h"

enum { TIME_SIZE = 48 };

static const struct level_row {
    const char *name;
    int priority;
    char mark; /* as in Redis */
} levels[] = {
    [KW_LOG_DEBUG] = {"debug", LOG_DEBUG, '.'},
    [KW_LOG_VERBOSE] = {"verbose", LOG_INFO, '-'},
    [KW_LOG_NOTICE] = {"notice", LOG_NOTICE, '*'},
    [KW_LOG_WARNING] = {"warning", LOG_WARNING, '#'},
};

/* RFC 3339, in UTC. */
static const char *time_now(char out[TIME_SIZE]) {
    struct timespec now;
    struct tm parts;
    clock_gettime(CLOCK_REALTIME, &now);
    gmtime_r(&now.tv_sec, &parts);
    size_t len = strftime(out, TIME_SIZE, "%Y-%m-%dT%H:%M:%S", &parts);
    snprintf(out + len, TIME_SIZE - len, ".%03ldZ", now.tv_nsec / 1000000L);
    return out;
}

static int as_text(char *out, const struct kw_log_line *line) {
    char now[TIME_SIZE];
    return snprintf(out, KW_LOG_LINE_SIZE, "%s %d %c %s\n", time_now(now), (int)getpid(), levels[line->level].mark,
                    line->text);
}

static int as_json(char *out, const struct kw_log_line *line) {
    char now[TIME_SIZE];
    struct kw_str json = {0};
    json_t *program = kw_json_bytes(program_invocation_short_name, strnlen(program_invocation_short_name, 64));
    json_t *object = json_pack("{s:s, s:s, s:i, s:o}", "time", time_now(now), "level", levels[line->level].name, "pid",
                               (int)getpid(), "program", program);
    if (line->subject) json_object_set_new(object, "subject", kw_json_text(line->subject));
    /* Escaping can make the message up to six times as long. Truncate it until the line fits. */
    for (size_t len = strlen(line->text);; len /= 2) {
        json_object_set_new(object, "message", kw_json_bytes(line->text, len));
        kw_str_clear(&json);
        kw_json_append(&json, json_incref(object));
        if (json.len + sizeof("\n") <= KW_LOG_LINE_SIZE) break;
    }
    int len = snprintf(out, KW_LOG_LINE_SIZE, "%s\n", json.data);
    json_decref(object);
    kw_str_deinit(&json);
    return len;
}

static int as_journal(char *out, const struct kw_log_line *line) {
    return snprintf(out, KW_LOG_LINE_SIZE, "MESSAGE=%s\nPRIORITY=%d\nSYSLOG_IDENTIFIER=%.64s\nKEYWAY_VERSION=%s%s%s\n",
                    line->text, levels[line->level].priority, program_invocation_short_name, KW_VERSION,
                    line->subject ? "\nKEYWAY_SUBJECT=" : "", line->subject ? line->subject : "");
}

size_t kw_log_format(char out[KW_LOG_LINE_SIZE], enum kw_log_format format, const struct kw_log_line *line) {
    switch (format) {
    case KW_LOG_JSON: return (size_t)as_json(out, line);
    case KW_LOG_JOURNALD: return (size_t)as_journal(out, line);
    default: return (size_t)as_text(out, line);
    }
}

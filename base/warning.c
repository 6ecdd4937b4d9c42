/*
 * A fixed, mutex-protected table with one entry per active problem. The first occurrence claims an entry, and
 * resolution frees it. If the table is full, the least recently updated entry is evicted.
 */
#include "base/warning.h"

#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/log.h"

enum { ENTRIES_MAX = 128, SUBJECT_SIZE = 128, TEXT_SIZE = 640, QUIET_MS = 10 * 1000 };

struct warning {
    char subject[SUBJECT_SIZE]; /* "" marks a free entry */
    char text[TEXT_SIZE];
    uint64_t since_ms, last_ms;
    uint64_t reported_ms;
    uint64_t times;
    unsigned reports;
};

static struct warning entries[ENTRIES_MAX];
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* The minimum delay between the nth report and the next one. The last one repeats. */
static const uint64_t intervals_s[] = {0, 10, 60, 600, 3600};

static struct warning *find_or_add(const char *subject, const char *text, uint64_t now_ms) {
    struct warning *oldest = &entries[0];
    for (unsigned i = 0; i < ENTRIES_MAX; i++) {
        struct warning *entry = &entries[i];
        if (strcmp(entry->subject, subject) == 0 && strcmp(entry->text, text) == 0) return entry;
        if (oldest->subject[0] && (!entry->subject[0] || entry->last_ms < oldest->last_ms)) oldest = entry;
    }
    *oldest = (struct warning){.since_ms = now_ms};
    snprintf(oldest->subject, sizeof(oldest->subject), "%s", subject);
    snprintf(oldest->text, sizeof(oldest->text), "%s", text);
    return oldest;
}

/* Formats "(12 times in 60s)", or "(for 60s)" for an ongoing condition. */
static const char *format_summary(const struct warning *entry, uint64_t until_ms, char out[64]) {
    unsigned long long s = (until_ms - entry->since_ms) / 1000;
    if (entry->times > 0) {
        snprintf(out, 64, "(%llu time%s in %llus)", (unsigned long long)entry->times, entry->times == 1 ? "" : "s", s);
    } else {
        snprintf(out, 64, "(for %llus)", s);
    }
    return out;
}

static void report_if_due(struct warning *entry, uint64_t now_ms, uint64_t grace_ms) {
    char text[64];
    if (now_ms - entry->since_ms < grace_ms) return;
    if (now_ms - entry->reported_ms < intervals_s[MIN(entry->reports, KW_ARRAY_LEN(intervals_s) - 1)] * 1000) return;
    entry->reported_ms = now_ms;
    if (entry->reports++ == 0) {
        kw_log_about(entry->subject, KW_LOG_WARNING, "%s", entry->text);
    } else {
        kw_log_about(entry->subject, KW_LOG_WARNING, "%s %s", entry->text, format_summary(entry, now_ms, text));
    }
}

KW_PRINTF(4, 0)
static uint64_t record(const char *subject, uint64_t times, uint64_t grace_ms, const char *text, va_list args) {
    char name[SUBJECT_SIZE], full[TEXT_SIZE];
    vsnprintf(full, sizeof(full), text, args);
    snprintf(name, sizeof(name), "%s", subject); /* truncate like the stored subject */
    uint64_t now_ms = kw_clock_ms();
    pthread_mutex_lock(&lock);
    struct warning *entry = find_or_add(name, full, now_ms);
    entry->last_ms = now_ms;
    entry->times += times;
    uint64_t total = entry->times;
    report_if_due(entry, now_ms, grace_ms);
    pthread_mutex_unlock(&lock);
    return total;
}

uint64_t kw_warning(const char *subject, uint64_t times, const char *text, ...) {
    va_list args;
    va_start(args, text);
    uint64_t total = record(subject, times, 0, text, args);
    va_end(args);
    return total;
}

void kw_warning_ongoing(const char *subject, uint64_t grace_ms, const char *text, ...) {
    va_list args;
    va_start(args, text);
    record(subject, 0, grace_ms, text, args);
    va_end(args);
}

uint64_t kw_warning_clear(const char *subject) {
    uint64_t now_ms = kw_clock_ms(), since_ms = now_ms;
    pthread_mutex_lock(&lock);
    for (unsigned i = 0; i < ENTRIES_MAX; i++) {
        if (!entries[i].subject[0] || strcmp(entries[i].subject, subject) != 0) continue;
        if (entries[i].reports && entries[i].since_ms < since_ms) since_ms = entries[i].since_ms;
        entries[i].subject[0] = '\0';
    }
    pthread_mutex_unlock(&lock);
    return now_ms - since_ms;
}

/* Returns the length of the first sentence of `text`, without its period. */
static int first_sentence_len(const char *text) {
    const char *end = strstr(text, ". ");
    if (end) return (int)(end - text);
    size_t len = strlen(text);
    return (int)(len > 0 && text[len - 1] == '.' ? len - 1 : len);
}

void kw_warning_tick(void) {
    uint64_t now_ms = kw_clock_ms();
    char text[64];
    pthread_mutex_lock(&lock);
    for (unsigned i = 0; i < ENTRIES_MAX; i++) {
        struct warning *entry = &entries[i];
        if (!entry->subject[0] || now_ms - entry->last_ms < QUIET_MS) continue;
        if (entry->reports)
            kw_log_about(entry->subject, KW_LOG_NOTICE, "Resolved: %.*s %s.", first_sentence_len(entry->text),
                         entry->text, format_summary(entry, entry->last_ms, text));
        entry->subject[0] = '\0';
    }
    pthread_mutex_unlock(&lock);
}

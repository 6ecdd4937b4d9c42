/*
 * A fixed table behind a lock, one entry for each problem that goes on. The first occurrence takes an entry, and the
 * end of the problem frees it. When the table is full, the entry that has been quiet for longest is replaced.
 */
#include "base/warning.h"

#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"

enum { PLACES = 128, SUBJECT_SIZE = 128, TEXT_SIZE = 640, QUIET_MS = 10 * 1000 };

struct trouble {
    char subject[SUBJECT_SIZE]; /* "" marks a free entry */
    char text[TEXT_SIZE];
    uint64_t since_ms, last_ms;
    uint64_t told_ms;
    uint64_t times;
    unsigned tellings;
};

static struct trouble places[PLACES];
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* How long after the nth report the next one may come, ms. */
static uint64_t pause_after(unsigned tellings) {
    static const uint64_t pauses_s[] = {0, 10, 60, 600, 3600};
    enum { LAST = sizeof(pauses_s) / sizeof(pauses_s[0]) - 1 };
    return pauses_s[tellings < LAST ? tellings : LAST] * 1000;
}

static struct trouble *place_for(const char *subject, const char *text, uint64_t now_ms) {
    struct trouble *oldest = &places[0];
    for (unsigned i = 0; i < PLACES; i++) {
        struct trouble *at = &places[i];
        if (strcmp(at->subject, subject) == 0 && strcmp(at->text, text) == 0) return at;
        if (oldest->subject[0] && (!at->subject[0] || at->last_ms < oldest->last_ms)) oldest = at;
    }
    memset(oldest, 0, sizeof(*oldest));
    snprintf(oldest->subject, sizeof(oldest->subject), "%s", subject);
    snprintf(oldest->text, sizeof(oldest->text), "%s", text);
    oldest->since_ms = now_ms;
    return oldest;
}

/* How often or how long: "(12 times in 60s)", or "(for 60s)" for what lasts. */
static const char *extent(const struct trouble *at, uint64_t until_ms, char out[64]) {
    unsigned long long s = (until_ms - at->since_ms) / 1000;
    if (at->times > 0) {
        snprintf(out, 64, "(%llu time%s in %llus)", (unsigned long long)at->times, at->times == 1 ? "" : "s", s);
    } else {
        snprintf(out, 64, "(for %llus)", s);
    }
    return out;
}

static void tell(struct trouble *at, uint64_t now_ms, uint64_t grace_ms) {
    char text[64];
    if (now_ms - at->since_ms < grace_ms) return;
    if (at->tellings > 0 && now_ms - at->told_ms < pause_after(at->tellings)) return;
    at->told_ms = now_ms;
    if (at->tellings++ == 0) {
        kw_log_about(at->subject, KW_LOG_WARNING, "%s", at->text);
    } else {
        kw_log_about(at->subject, KW_LOG_WARNING, "%s %s", at->text, extent(at, now_ms, text));
    }
}

KW_PRINTF(4, 0)
static uint64_t happened(const char *subject, uint64_t times, uint64_t grace_ms, const char *text, va_list args) {
    char name[SUBJECT_SIZE], full[TEXT_SIZE];
    vsnprintf(full, sizeof(full), text, args);
    snprintf(name, sizeof(name), "%s", subject); /* cut to the same length as the stored subject */
    uint64_t now_ms = kw_clock_ms();
    pthread_mutex_lock(&lock);
    struct trouble *at = place_for(name, full, now_ms);
    at->last_ms = now_ms;
    at->times += times;
    uint64_t all = at->times;
    tell(at, now_ms, grace_ms);
    pthread_mutex_unlock(&lock);
    return all;
}

uint64_t kw_trouble(const char *subject, uint64_t times, const char *text, ...) {
    va_list args;
    va_start(args, text);
    uint64_t all = happened(subject, times, 0, text, args);
    va_end(args);
    return all;
}

void kw_trouble_lasts(const char *subject, uint64_t grace_ms, const char *text, ...) {
    va_list args;
    va_start(args, text);
    happened(subject, 0, grace_ms, text, args);
    va_end(args);
}

uint64_t kw_trouble_end(const char *subject) {
    uint64_t now_ms = kw_clock_ms(), since_ms = now_ms;
    pthread_mutex_lock(&lock);
    for (unsigned i = 0; i < PLACES; i++) {
        if (!places[i].subject[0] || strcmp(places[i].subject, subject) != 0) continue;
        if (places[i].tellings && places[i].since_ms < since_ms) since_ms = places[i].since_ms;
        places[i].subject[0] = '\0';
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

void kw_trouble_tick(void) {
    uint64_t now_ms = kw_clock_ms();
    char text[64];
    pthread_mutex_lock(&lock);
    for (unsigned i = 0; i < PLACES; i++) {
        struct trouble *at = &places[i];
        if (!at->subject[0] || now_ms - at->last_ms < QUIET_MS) continue;
        if (at->tellings)
            kw_log_about(at->subject, KW_LOG_NOTICE, "Resolved: %.*s %s.", first_sentence_len(at->text), at->text,
                         extent(at, at->last_ms, text));
        at->subject[0] = '\0';
    }
    pthread_mutex_unlock(&lock);
}

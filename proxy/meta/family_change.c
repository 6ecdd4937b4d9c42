/*
 * A change of families that begins here. Its record has the phase; after each write of it the service is asked, again
 * and again, which proxies have not gone along. That also shows that this proxy lives. The last write puts the new
 * families in force and ends the change.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/resp/reader.h"
#include "proxy/meta/families_internal.h"

enum {
    ASK_MS = 5,
    IDLE_MS = 500,
    WATCH_MS = 5 * 1000, /* writes from before have to end */
    HOLD_MS = 3 * 1000,  /* all clients wait meanwhile */
    VERSION_SIZE = 24,
};

const char kw_family_change_met_another[] = "Another key family change is in progress. Try again.";

static void ask(struct kw_families_follow *follow);

static void on_timer(uv_timer_t *timer) {
    ask(timer->data);
}

static void ask_in(struct kw_families_follow *follow, uint64_t ms) {
    if (!follow->closing) uv_timer_start(&follow->change.timer, on_timer, ms, 0);
}

void kw_family_change_drop(struct kw_families_follow *follow) {
    struct kw_family_change *change = &follow->change;
    uv_timer_stop(&change->timer);
    /* If this fails, the leader removes the record. A proxy that refuses has changed its version. */
    if (change->version) {
        kw_meta_client_command(follow->client, NULL, NULL,
                               change->refused ? "KEYWAY DELETE families %s"
                                               : "KEYWAY DELETE families %s EXPECT %" PRIu64,
                               KW_FAMILIES_CHANGE, change->version);
    }
    change->version = 0;
    change->step = KW_CHANGE_NONE;
}

/* Tells who asked for the phase. After a failure there is no change any more. */
static void answer(struct kw_families_follow *follow, enum kw_family_phase next) {
    struct kw_family_change *change = &follow->change;
    kw_family_done *done = change->done;
    char why[sizeof(change->why)];
    memcpy(why, change->why, sizeof(why));
    change->done = NULL;
    if (why[0]) {
        kw_family_change_drop(follow);
    } else if (next == KW_FAMILIES_WATCHED) {
        change->step = KW_CHANGE_IDLE;
        ask_in(follow, IDLE_MS);
    } else {
        change->step = KW_CHANGE_NONE;
        change->version = 0;
    }
    const char *told = strcmp(why, kw_family_change_met_another) == 0 ? kw_family_change_met_another : why;
    if (done) done(change->ctx, why[0] ? told : NULL);
}

static void fail(struct kw_families_follow *follow, const char *why, size_t len) {
    struct kw_family_change *change = &follow->change;
    while (len > 0 && (why[len - 1] == '\n' || why[len - 1] == '\r')) len--;
    snprintf(change->why, sizeof(change->why), "%.*s", (int)len, why);
    if (change->done) answer(follow, KW_FAMILIES_SETTLED);
}

static void fail_text(struct kw_families_follow *follow, const char *why) {
    fail(follow, why, strlen(why));
}

/* ---- The end. */

void kw_family_change_applied(struct kw_families_follow *follow) {
    if (follow->change.step == KW_CHANGE_ENDS) answer(follow, KW_FAMILIES_CHANGED);
}

/* The families that came into force may be ours, although the answer to the write was lost. */
static void on_outcome(void *ctx, int err, const char *reply, size_t len) {
    struct kw_families_follow *follow = ctx;
    struct kw_families_state state = {0};
    if (err || !kw_families_read_state(&state, reply, len)) {
        fail_text(follow, "The metadata service timed out. The change may or may not have been applied.");
    } else if (strcmp(state.lines, follow->change.next) != 0) {
        fail_text(follow, kw_family_change_met_another);
    } else if (strcmp(follow->in_force, state.lines) == 0 && !follow->busy) {
        answer(follow, KW_FAMILIES_CHANGED);
    } else {
        follow->change.step = KW_CHANGE_ENDS;
        kw_families_told(follow);
    }
    kw_families_state_deinit(&state);
}

static void on_committed(void *ctx, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    struct kw_families_follow *follow = ctx;
    if (kw_meta_client_command(follow->client, on_outcome, follow, "KEYWAY FAMILY STATE %s", follow->id))
        fail_text(follow, "Lost the connection to the metadata service. The change may or may not have been applied.");
}

static void commit(struct kw_families_follow *follow) {
    struct kw_family_change *change = &follow->change;
    char before[VERSION_SIZE] = "ABSENT";
    if (change->from) snprintf(before, sizeof(before), "%" PRIu64, change->from);
    change->step = KW_CHANGE_COMMITS;
    if (kw_meta_client_command(follow->client, on_committed, follow,
                               "KEYWAY GROUP 6 PUT families %s %s EXPECT %s 5 DELETE families %s EXPECT %" PRIu64,
                               KW_FAMILIES_ROW, change->next, before, KW_FAMILIES_CHANGE, change->version))
        fail_text(follow, "The metadata service is unreachable.");
}

/* ---- The phases. */

/* All proxies go along. */
static void reached(struct kw_families_follow *follow) {
    struct kw_family_change *change = &follow->change;
    if (change->phase != KW_FAMILIES_WATCHED) {
        commit(follow);
    } else if (change->step == KW_CHANGE_ASKS) {
        answer(follow, KW_FAMILIES_WATCHED);
    } else {
        ask_in(follow, IDLE_MS);
    }
}

/* The first bulk string of an array: who does not go along. */
static void wait_for(struct kw_families_follow *follow, const char *reply, size_t len) {
    struct kw_family_change *change = &follow->change;
    uint64_t limit_ms = change->phase == KW_FAMILIES_WATCHED ? WATCH_MS : HOLD_MS;
    if (change->step == KW_CHANGE_IDLE || kw_clock_ms() - change->began_ms < limit_ms) {
        ask_in(follow, change->step == KW_CHANGE_IDLE ? IDLE_MS : ASK_MS);
        return;
    }
    const char *end = reply + len, *at = memchr(reply, '\n', len);
    at = at ? memchr(at + 1, '\n', (size_t)(end - at - 1)) : NULL;
    const char *stop = at ? memchr(at + 1, '\r', (size_t)(end - at - 1)) : NULL;
    char why[sizeof(change->why)];
    snprintf(why, sizeof(why),
             "No changes were made, because a proxy is unresponsive or has long-running requests: %.*s",
             stop ? (int)(stop - at - 1) : 0, stop ? at + 1 : "");
    fail_text(follow, why);
}

/* The record has another version: a proxy has refused, or the leader has taken the change back. */
static void lose(struct kw_families_follow *follow, const char *text, size_t len) {
    static const char refused[] = "refused: ";
    size_t prefix = sizeof(refused) - 1;
    follow->change.refused = len > prefix && memcmp(text, refused, prefix) == 0;
    if (follow->change.refused)
        fail(follow, text + prefix, len - prefix);
    else
        fail_text(follow, "The metadata service canceled the change. No changes were made.");
}

static void on_asked(void *ctx, int err, const char *reply, size_t len) {
    static const char changed[] = "-CHANGED ";
    struct kw_families_follow *follow = ctx;
    struct kw_family_change *change = &follow->change;
    size_t prefix = sizeof(changed) - 1;
    change->asked = false;
    if (follow->closing || (change->step != KW_CHANGE_ASKS && change->step != KW_CHANGE_IDLE)) return;
    if (!err && len > prefix && memcmp(reply, changed, prefix) == 0) {
        lose(follow, reply + prefix, len - prefix);
    } else if (!err && len >= 4 && memcmp(reply, "*0\r\n", 4) == 0) {
        reached(follow);
    } else {
        wait_for(follow, err ? "" : reply, err ? 0 : len);
    }
}

static void ask(struct kw_families_follow *follow) {
    struct kw_family_change *change = &follow->change;
    if (change->asked) return;
    change->asked =
        kw_meta_client_command(follow->client, on_asked, follow, "KEYWAY FAMILY AGREED %" PRIu64, change->version) == 0;
    if (!change->asked) wait_for(follow, "", 0);
}

static void on_written(void *ctx, int err, const char *reply, size_t len) {
    struct kw_families_follow *follow = ctx;
    struct kw_family_change *change = &follow->change;
    if (follow->closing || change->step != KW_CHANGE_WRITES) return;
    if (err) {
        fail_text(follow, kw_error_text(err));
    } else if (kw_resp_is_error(reply, len, "CONFLICT")) {
        fail_text(follow, kw_family_change_met_another);
    } else if (reply[0] != ':') {
        fail(follow, reply + 1, len - 1);
    } else {
        change->version = kw_digits(reply + 1, reply + len);
        change->step = KW_CHANGE_ASKS;
        ask(follow);
    }
}

/* Writes the phase. It replaces the one before, if there is one. */
static void write_phase(struct kw_families_follow *follow, enum kw_family_phase phase) {
    struct kw_family_change *change = &follow->change;
    char version[VERSION_SIZE] = "ABSENT";
    const char *word = phase == KW_FAMILIES_WATCHED ? KW_FAMILIES_WATCHING
                       : phase == KW_FAMILIES_HELD  ? KW_FAMILIES_HOLDING
                                                    : KW_FAMILIES_FORCING;
    if (change->version) snprintf(version, sizeof(version), "%" PRIu64, change->version);
    change->phase = phase;
    change->step = KW_CHANGE_WRITES;
    change->began_ms = kw_clock_ms();
    if (kw_meta_client_command(follow->client, on_written, follow, "KEYWAY PUT families %s %s\n%s EXPECT %s",
                               KW_FAMILIES_CHANGE, word, change->next, version))
        fail_text(follow, "The metadata service is unreachable. No changes were made.");
}

void kw_family_change_watch(struct kw_families_follow *follow, const char *from, const char *lines,
                            kw_family_done *done, void *ctx) {
    struct kw_family_change *change = &follow->change;
    if (change->step != KW_CHANGE_NONE) {
        done(ctx, kw_family_change_met_another);
        return;
    }
    if (!follow->judged) {
        done(ctx, "The metadata service is unreachable. No changes were made.");
        return;
    }
    if (strcmp(from, follow->told.lines) != 0) {
        done(ctx, kw_family_change_met_another);
        return;
    }
    change->from = follow->told.version;
    kw_free(change->next);
    change->next = kw_strdup(lines);
    change->version = 0;
    change->refused = false;
    change->why[0] = '\0';
    change->done = done;
    change->ctx = ctx;
    write_phase(follow, KW_FAMILIES_WATCHED);
}

void kw_family_change_decide(struct kw_families_follow *follow, bool force, kw_family_done *done, void *ctx) {
    struct kw_family_change *change = &follow->change;
    KW_ASSERT(change->step == KW_CHANGE_IDLE);
    uv_timer_stop(&change->timer);
    change->done = done;
    change->ctx = ctx;
    if (change->why[0])
        answer(follow, KW_FAMILIES_SETTLED); /* it was lost while the keys were looked at */
    else
        write_phase(follow, force ? KW_FAMILIES_FORCED : KW_FAMILIES_HELD);
}

/* Writes each phase to the change record, then polls until all proxies have acknowledged it. */
#include "cli/families/barrier.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/str.h"
#include "cli/lib/process.h"
#include "cli/lib/reply.h"

enum { POLL_MS = 2, WATCH_MS = 5000 };

static bool write_phase(struct kw_cli_barrier *barrier, const char *phase) {
    struct kw_str value = {0};
    kw_str_printf(&value, "%s\n%s", phase, barrier->lines);
    redisReply *reply = kw_cli_meta_call(barrier->meta, KW_CLI_META_WRITE, "PUT", "families", KW_FAMILIES_CHANGE,
                                         value.data, "EXPECT", barrier->version[0] ? barrier->version : "ABSENT", NULL);
    kw_str_deinit(&value);
    if (reply == NULL) {
        (void)snprintf(barrier->error, sizeof(barrier->error), "%s",
                       barrier->meta->code == KW_ECONFLICT ? "another key family change is in progress"
                                                           : barrier->meta->error);
        return false;
    }
    (void)snprintf(barrier->version, sizeof(barrier->version), "%lld", kw_cli_reply_int(reply, 0));
    freeReplyObject(reply);
    return true;
}

static bool await_proxies(struct kw_cli_barrier *barrier, uint64_t deadline_ms) {
    for (;; kw_process_pause_ms(POLL_MS)) {
        redisReply *waiting =
            kw_cli_meta_call(barrier->meta, KW_CLI_META_ANY, "FAMILY", "AGREED", barrier->version, NULL);
        /* The service reports an expiry only after all registered proxies have acknowledged the phase. */
        if (waiting == NULL && strncmp(barrier->meta->error, "EXPIRED ", strlen("EXPIRED ")) == 0) {
            barrier->has_expired = true;
            (void)snprintf(barrier->error, sizeof(barrier->error), "a proxy has expired, and may still be running");
            return barrier->ignores_expired;
        }
        if (waiting == NULL) {
            (void)snprintf(barrier->error, sizeof(barrier->error), "the change was canceled (%s)",
                           barrier->meta->error);
            return false;
        }
        bool agreed = kw_cli_list_len(waiting) == 0;
        (void)snprintf(barrier->error, sizeof(barrier->error),
                       "a proxy is unresponsive or has long-running requests: %s",
                       kw_cli_reply_text(kw_cli_list_at(waiting, 0)));
        freeReplyObject(waiting);
        if (agreed || kw_clock_ms() >= deadline_ms) return agreed;
    }
}

bool kw_cli_barrier_watch(struct kw_cli_barrier *barrier) {
    return write_phase(barrier, "watch") && await_proxies(barrier, kw_clock_ms() + WATCH_MS);
}

/* "force" ignores the writes to renamed keys that the proxies have seen. The caller takes care of those. */
bool kw_cli_barrier_hold(struct kw_cli_barrier *barrier, uint64_t deadline_ms) {
    return write_phase(barrier, "force") && await_proxies(barrier, deadline_ms);
}

void kw_cli_barrier_release(struct kw_cli_barrier *barrier) {
    if (barrier->version[0] != '\0')
        freeReplyObject(kw_cli_meta_call(barrier->meta, KW_CLI_META_WRITE, "DELETE", "families", KW_FAMILIES_CHANGE,
                                         "EXPECT", barrier->version, NULL));
    barrier->version[0] = '\0';
}

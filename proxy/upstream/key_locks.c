/* Recognizes lock rejections, probes for the module, and builds the KW.* commands that keep pipelines in order. */
#include "proxy/upstream/key_locks.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/module_version.h"
#include "base/resp/resp.h"
#include "cluster/catalog/client_user.h"
#include "cluster/slot.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/locks.h"
#include "proxy/upstream/link_internal.h"

enum {
    STARVING_US = 5 * 1000,
    RESERVATION_MARGIN_US = 3 * 1000, /* includes the granularity of the retry timer */
};

static const char locked_multi[] = "-ERR wrong number of arguments for 'kw.locked.";
static const char locked_exec[] = "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec'";

/* Returns the first digit of a rejection's sequence number, or NULL. */
static const char *find_sequence(const char *text, size_t len) {
    /* The text after the number counts too, because a script may return an error of its own, such as "LOCKED 30". */
    static const struct {
        const char *before, *after;
    } forms[] = {{"-LOCKED ", " a cross-slot transaction"},
                 {"-LOADING ", " " KW_NO_LEASE},
                 {"-ERR unknown command 'KW.LOCKED:", ""}};
    for (size_t i = 0; i < KW_ARRAY_LEN(forms); i++) {
        if (!kw_starts_with(text, len, forms[i].before)) continue;
        size_t first = strlen(forms[i].before), end = first;
        while (end < len && isdigit((unsigned char)text[end])) end++;
        if (end > first && kw_starts_with(text + end, len - end, forms[i].after)) return text + first;
    }
    return NULL;
}

bool kw_key_locks_caused_error(const char *text, size_t len) {
    return find_sequence(text, len) || kw_starts_with(text, len, locked_multi) ||
           kw_starts_with(text, len, locked_exec);
}

bool kw_key_locks_is_rejection(const char *text, size_t len) {
    if (!kw_key_locks_caused_error(text, len)) return false;
    /* The module marks the rejection of a script's call, because the script can return that error after a write. */
    return kw_resp_is_error(text, len, "ERR") || !memmem(text, kw_resp_line_len(text, len), " script", 7);
}

void kw_key_locks_note_rejection(struct kw_link *link, const char *text, size_t len) {
    const char *at = find_sequence(text, len);
    if (!at) return;
    /* Overwrite instead of keeping the maximum, so that the next rejection corrects a number that a script forged. */
    link->locks.sequence = 0;
    for (; at < text + len && isdigit((unsigned char)*at); at++) {
        link->locks.sequence = link->locks.sequence * 10 + (uint64_t)(*at - '0');
    }
    link->locks.tag_len = 0;
}

static bool lists_command(const char *text, size_t len, const char *name) {
    for (size_t at = 0; at + strlen(name) <= len; at++) {
        if (text[at] == '\n' && strncasecmp(text + at, name, strlen(name)) == 0) return true;
    }
    return false;
}

static void set_module(struct kw_link *link, enum kw_module_state module) {
    link->locks.module = link->node->module = link->worker->links.module = (uint8_t)module;
    link->worker->links.has_missed_module |= module == KW_MODULE_ABSENT;
}

/*
 * A server looks up a command before it checks the login and the permissions, so any other error shows that the module
 * is loaded. The server's version stays unknown, but the extra commands for Redis 7.0 do no harm elsewhere.
 */
static void on_version_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    set_module(link, kw_starts_with(text, len, "-ERR unknown command") ? KW_MODULE_ABSENT : KW_MODULE_LOADED_7_0);
}

/* If an error counted as a missing module, EXEC would skip the check of its watched names, and miss a write. */
static void on_probe_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    static const struct kw_reply_handler version_handler = {.reply = on_version_reply, .is_setup = true};
    if (text[0] != '*') {
        if (kw_internal_request_send(link, &version_handler, KW_MODULE_VERSION_COMMAND))
            kw_link_close(link, "out of memory");
    } else if (!lists_command(text, len, "\n" KW_MODULE_VERSION_COMMAND "\r")) {
        set_module(link, KW_MODULE_ABSENT);
    } else {
        set_module(link, lists_command(text, len, "\nwaitaof\r") ? KW_MODULE_LOADED : KW_MODULE_LOADED_7_0);
    }
}

bool kw_key_locks_have_module(const struct kw_worker *worker) {
    return worker->server->may_lock || (worker->links.module >= KW_MODULE_LOADED && !worker->links.has_missed_module);
}

bool kw_key_locks_lack_module(const struct kw_worker *worker) {
    return worker->links.module == KW_MODULE_ABSENT && !worker->server->may_lock;
}

void kw_key_locks_probe(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_probe_reply, .is_setup = true};
    /* WAITAOF arrived in Redis 7.2, together with the client IDs that the module needs. */
    kw_internal_request_send(link, &handler, "COMMAND INFO " KW_MODULE_VERSION_COMMAND " waitaof");
}

/* A node without the module rejects the command, and has nothing to protect. */
void kw_key_locks_restrict(struct kw_link *link) {
    const char *user = kw_server_limits(link->worker->server)->client_username;
    if (user[0]) kw_internal_request_send(link, &kw_ignore_reply, "KW.RESTRICT %s %s", user, kw_client_user_secret());
}

enum kw_module_state kw_key_locks_expected(const struct kw_link *link) {
    return link->locks.module != KW_MODULE_UNKNOWN ? link->locks.module : link->node->module;
}

void kw_key_locks_note_bundle(struct kw_link *link, const char *text, size_t len) {
    if (kw_resp_is_error(text, len, "BUSY")) return;
    link->locks.refuses_bundles = text[0] != ':';
    if (link->locks.refuses_bundles || link->locks.connection_id) return;
    link->locks.connection_id = kw_arg_digits(text + 1, text + len);
    link->locks.tag_len = 0;
}

static void on_identified(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    link->locks.is_identifying = false;
    kw_key_locks_note_bundle(link, text, len);
}

void kw_key_locks_identify(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_identified};
    struct kw_key_locks *locks = &link->locks;
    if (locks->connection_id || locks->is_identifying || locks->refuses_bundles) return;
    if (kw_key_locks_enforced(locks))
        locks->is_identifying = kw_internal_request_send(link, &handler, "KW.BUNDLE") == 0;
}

/* Writes the tag as a RESP bulk string, and returns its length. */
static uint8_t format_order_tag(char buffer[KW_ORDER_TAG_MAX], const char *name, int slot, uint64_t number,
                                uint64_t connection_id) {
    char tag[KW_ORDER_TAG_MAX - sizeof("$NN\r\n\r\n") + 1];
    int len = snprintf(tag, sizeof(tag), "%s:%05d:%" PRIu64, name, slot, number);
    if (connection_id) len += snprintf(tag + len, sizeof(tag) - (size_t)len, "@%" PRIu64, connection_id);
    return (uint8_t)snprintf(buffer, KW_ORDER_TAG_MAX, "$%d\r\n%s\r\n", len, tag);
}

struct kw_arg kw_key_locks_chain_tag(const struct kw_link *link, int slot, char buffer[KW_ORDER_TAG_MAX]) {
    KW_ASSERT(link->locks.connection_id && slot >= 0);
    return (struct kw_arg){buffer, format_order_tag(buffer, "KW.CHAIN", slot, link->locks.connection_id, 0)};
}

struct kw_arg kw_key_locks_follower_tag(struct kw_link *link, int slot) {
    struct kw_key_locks *locks = &link->locks;
    if (!locks->tag_len)
        locks->tag_len = format_order_tag(locks->tag, "KW.AFTER", 0, locks->sequence, locks->connection_id);
    /* The slot has a fixed width, so that it can be overwritten. The tag's length always has two digits. */
    char *digit = locks->tag + strlen("$NN\r\nKW.AFTER:00000");
    for (int i = 0; i < 5; i++, slot /= 10) *--digit = (char)('0' + slot % 10);
    return (struct kw_arg){locks->tag, locks->tag_len};
}

int kw_key_locks_reserve(struct kw_link *link, int slot, uint64_t since_us, unsigned rejections) {
    if (rejections < 2 || slot < 0 || !kw_key_locks_enforced(&link->locks)) return 0;
    uint64_t waited_us = kw_worker_now_us(link->worker) - since_us;
    if (waited_us < STARVING_US) return 0;
    uint64_t ttl_us = kw_order_locks_backoff_us(rejections + 1) + link->node->rejection_rtt_us + RESERVATION_MARGIN_US;
    uint64_t since_ms = (kw_clock_wall_us() - waited_us) / 1000;
    return kw_internal_request_send(link, &kw_ignore_reply, "KW.RESERVE %d %" PRIu64 " %" PRIu64, slot, since_ms,
                                    (ttl_us + 999) / 1000);
}

/* The extra commands for Redis 7.0 do no harm elsewhere, so they are also sent while nothing is known. */
static bool needs_7_0_workaround(const struct kw_link *link) {
    enum kw_module_state module = kw_key_locks_expected(link);
    return module == KW_MODULE_LOADED_7_0 || module == KW_MODULE_UNKNOWN;
}

int kw_key_locks_watch(struct kw_link *link, int slot, bool *watching) {
    char watch[] = "*2\r\n$5\r\nWATCH\r\n$18\r\nkeyway:{....}locks\r\n";
    static_assert(KW_SLOT_TAG_LEN == 4, "the tag replaces the dots");
    *watching = slot >= 0 && needs_7_0_workaround(link);
    if (!*watching) return 0;
    memcpy(strchr(watch, '.'), kw_slot_tag((unsigned)slot), KW_SLOT_TAG_LEN);
    /* If WATCH is redirected, the slot has no locks on this node. */
    return kw_link_send_internal(link, &kw_ignore_reply, watch, sizeof(watch) - 1);
}

int kw_key_locks_declare_blocking(struct kw_link *link, const struct kw_request *req) {
    static const char name[] = "$11\r\nKW.BLOCKING\r\n";
    KW_ASSERT(req->plan.flags & KW_REQF_UNBOUNDED);
    if (!needs_7_0_workaround(link)) return 0;
    link->locks.blocking_declared = true;
    if (kw_link_frame_queue_prefixed(link, &req->frame, &(struct kw_arg){name, sizeof(name) - 1})) return KW_ENOMEM;
    return kw_link_send_internal(link, &kw_ignore_reply, "", 0); /* takes the reply */
}

int kw_key_locks_clear_blocking(struct kw_link *link) {
    if (!link->locks.blocking_declared) return 0;
    link->locks.blocking_declared = false;
    return needs_7_0_workaround(link) ? kw_internal_request_send(link, &kw_ignore_reply, "KW.BLOCKING") : 0;
}

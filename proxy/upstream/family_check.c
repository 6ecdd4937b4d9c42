/*
 * Builds the tags KW.KNOWN and KW.WATCH. A tag is part of its command, so the command cannot run without the check. A
 * node rejects outdated names as it does a locked key, and the request is retried until the worker has new families.
 */
#include "proxy/upstream/family_check.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link_internal.h"

#define KNOWN_TAG "KW.KNOWN:"

enum { TAG_SIZE = 64, STEP_STATUS_MAX = 64 };

static const char unknown_tag[] = "-ERR unknown command '" KNOWN_TAG;

/* ---- Listings */

static void format_tag(const struct kw_worker *worker, char tag[TAG_SIZE]) {
    snprintf(tag, TAG_SIZE, KNOWN_TAG "%" PRIu64 ":%" PRIu64, worker->keyspace.families_serial,
             worker->keyspace.families_digest);
}

/* The listing of a database in one slot names a key. No family applies to it. */
static bool is_listing(const struct kw_request *req) {
    return req->plan.slot < 0 && req->plan.cmd && kw_command_is_listing(req->plan.cmd);
}

/*
 * The tag has the families of the present, although the listing may have been mapped earlier. If they have changed
 * since, its reply is discarded (kw_request_is_listing()).
 */
static int send_listing(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    if (link->families.is_unsupported || kw_key_locks_lack_module(link->worker))
        return kw_link_request_send(link, req, bytes, len);
    char tag[TAG_SIZE], bulk[KW_LINK_PREFIX_MAX];
    format_tag(link->worker, tag);
    int bulk_len = snprintf(bulk, sizeof(bulk), "$%zu\r\n%s\r\n", strlen(tag), tag);
    return kw_link_request_send_prefixed(link, req, bytes, len, &(struct kw_arg){bulk, (size_t)bulk_len});
}

bool kw_family_check_is_unsupported(struct kw_link *link, const struct kw_request *req, const char *text, size_t len) {
    if (!is_listing(req) || !kw_starts_with(text, len, unknown_tag)) return false;
    link->families.is_unsupported = true;
    return true;
}

/* ---- WATCH */

bool kw_family_check_may_exec(const struct kw_link *link) {
    return kw_key_locks_expected(link) != KW_MODULE_UNKNOWN;
}

void kw_family_check_append_exec(const struct kw_link *link, const struct kw_str *watched, struct kw_str *out) {
    KW_ASSERT(kw_family_check_may_exec(link));
    if (kw_key_locks_expected(link) == KW_MODULE_ABSENT || watched->len == 0) {
        kw_str_append_text(out, KW_RESP_EXEC);
        return;
    }
    size_t count = 0;
    for (struct kw_resp_reader keys = kw_resp_reader_over(watched->data, watched->len); kw_resp_peek(&keys); count++)
        (void)kw_resp_take_string(&keys);
    kw_resp_command_start(out, count, "KW.WATCH: EXEC");
    kw_str_append(out, watched->data, watched->len);
}

static int send_watched_transaction(struct kw_link *link, struct kw_request *req) {
    struct kw_str exec = {0};
    kw_family_check_append_exec(link, &req->pipeline->cold->watched, &exec);
    int err = kw_link_request_send_with_ending(link, req, strlen(KW_RESP_EXEC), (struct kw_arg){exec.data, exec.len});
    kw_str_deinit(&exec);
    return err;
}

int kw_family_check_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    if (req->plan.flags & KW_REQF_WATCH && req->plan.skipped_replies) {
        KW_ASSERT(!bytes); /* it was parked until it had its link */
        return send_watched_transaction(link, req);
    }
    return is_listing(req) ? send_listing(link, req, bytes, len) : kw_link_request_send(link, req, bytes, len);
}

/* ---- Replicas */

static void on_replica_checked(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    if (text[0] == '+' || kw_starts_with(text, len, unknown_tag))
        link->families.serial = link->families.checking_serial;
    link->families.checking_serial = 0;
}

/*
 * A replica that has not applied a change would accept the new names, and report those keys as missing. Once it has, it
 * rejects outdated names like a primary. One check for each connection and change is therefore enough.
 */
bool kw_family_check_replica(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_replica_checked};
    uint64_t serial = link->worker->keyspace.families_serial;
    if (link->families.serial >= serial) return true;
    if (kw_families_are_empty(kw_namespace_families())) return true; /* a new node does not get an empty list */
    if (link->families.checking_serial) return false;
    char tag[TAG_SIZE];
    format_tag(link->worker, tag);
    if (kw_internal_request_send(link, &handler, "%s PING", tag) == 0) link->families.checking_serial = serial;
    return false;
}

/* ---- Rejections */

/* The step of a cross-slot transaction reports outdated names by its status. A false alarm only costs a query. */
void kw_family_check_note_reply(struct kw_link *link, const char *text, size_t len) {
    bool is_paused_step = len < STEP_STATUS_MAX && memmem(text, len, "PAUSED", strlen("PAUSED"));
    if (link->node && (is_paused_step || (len && text[0] == '-' && kw_key_locks_caused_error(text, len))))
        link->node->may_have_newer_families = true;
}

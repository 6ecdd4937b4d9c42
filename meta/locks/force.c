/*
 * Removing a holder takes about 5 µs on every node, and a shared lock can have hundreds of thousands. One FORCE record
 * would then delay the heartbeats for longer than the election timeout. The leader therefore first expires most of the
 * holders with END records, one part per commit. The state machine needs no new rule for that.
 */
#include "meta/locks/force.h"

#include "base/alloc.h"
#include "raft/node.h"

enum {
    HOLDERS_MAX = KW_SESSION_CLAIMS_MAX, /* for one FORCE record, which then costs as much as closing a session */
    RECORDS_PER_PART = 16,
};

struct part {
    kw_lock_force_done *done;
    void *ctx;
    unsigned pending; /* records, plus 1 until all are submitted */
    int code;
    uint64_t evicted;
};

static void on_applied(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct part *part = ctx;
    KW_ASSERT(part->pending > 0);
    if (code) part->code = code;
    if (result) part->evicted += result->version;
    if (--part->pending > 0) return;
    part->done(part->ctx, part->code, part->evicted);
    kw_free(part);
}

/*
 * Submits one record for the holders from the claim `id` on. Returns the next holder, or 0. The last holder stays for
 * the FORCE record. Otherwise, a waiting writer would get the lock now, and then lose it to that record.
 */
static uint64_t submit_ends(struct kw_api *api, uint64_t id, struct part *part) {
    struct kw_lock_request request = {.op = KW_LOCK_END};
    struct kw_claim claim;
    while (request.end_count < KW_LOCK_ENDS_MAX && kw_lock_store_read_claim(kw_api_state(api), id, &claim)) {
        id = claim.next;
        if (id) request.ends[request.end_count++] = (struct kw_lock_end){.id = claim.id, .version = claim.version};
    }
    if (request.end_count == 0) return 0;

    struct kw_str value = {0};
    kw_lock_request_write(&value, &request);
    struct kw_meta_record record = {.type = KW_META_RECORD_LOCK, .value = value.data, .value_len = value.len};
    int err = kw_raft_node_requests_submit(api->raft_node, &record, on_applied, part);
    if (err)
        part->code = err;
    else
        part->pending++;
    kw_str_deinit(&value);
    return id;
}

bool kw_lock_force_evict_part(struct kw_api *api, const struct kw_lock_request *request, kw_lock_force_done *done,
                              void *ctx) {
    KW_ASSERT(request->op == KW_LOCK_FORCE);
    struct kw_lock largest = {0};
    uint64_t holders = 0;
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_lock lock;
        kw_lock_store_read(kw_api_state(api), &request->names[i], &lock);
        holders += lock.holders;
        if (lock.holders > largest.holders) largest = lock;
    }
    if (holders <= HOLDERS_MAX) return false;

    struct part *part = kw_malloc(sizeof(*part));
    *part = (struct part){.done = done, .ctx = ctx, .pending = 1};
    uint64_t id = largest.first_holder;
    for (unsigned i = 0; i < RECORDS_PER_PART && id; i++) id = submit_ends(api, id, part);
    on_applied(part, 0, NULL);
    return true;
}

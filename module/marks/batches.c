/* A connection keeps its entry and the space for its scopes between batches, so most batches allocate nothing. */
#include "module/marks/batches.h"

#include <sys/queue.h>

#include "module/lease/lease.h"

enum { BUCKETS = 1024, KEPT_SCOPES_SIZE = 4096 };

struct batch {
    LIST_ENTRY(batch) entry;
    uint64_t client_id;
    enum { CLOSED, OPEN, SUSPENDED } state;
    uint64_t epoch; /* in which it was opened */
    char *scopes;   /* owned */
    size_t scope_count, capacity;
};

struct kw_seal_rule kw_batches_rule;
static LIST_HEAD(, batch) batches[BUCKETS]; /* by client ID */

static struct batch *find_batch(uint64_t client_id) {
    struct batch *batch;
    LIST_FOREACH(batch, &batches[client_id % BUCKETS], entry) {
        if (batch->client_id == client_id) break;
    }
    return batch;
}

static struct kw_seal_scopes scopes_of(const struct batch *batch) {
    return (struct kw_seal_scopes){batch->scopes, batch->scope_count};
}

static void free_scopes(struct batch *batch) {
    if (batch->scopes) rm.Free(batch->scopes);
    batch->scopes = NULL;
    batch->capacity = 0;
}

/* Returns true if the batch was open. It may be NULL. */
static bool close_batch(struct batch *batch) {
    if (!batch || batch->state == CLOSED) return false;
    if (batch->state == SUSPENDED) kw_seal_rule_open(&kw_batches_rule, scopes_of(batch));
    kw_seal_rule_close(&kw_batches_rule, scopes_of(batch), kw_lease->ran_ms);
    batch->state = CLOSED;
    if (batch->capacity > KEPT_SCOPES_SIZE) free_scopes(batch);
    return true;
}

void kw_batches_open(uint64_t client_id, struct kw_seal_scopes writes) {
    struct batch *batch = find_batch(client_id);
    if (!batch) {
        batch = rm.Calloc(1, sizeof(*batch));
        batch->client_id = client_id;
        LIST_INSERT_HEAD(&batches[client_id % BUCKETS], batch, entry);
    }
    if (!close_batch(batch)) batch->epoch = kw_batches_rule.epoch;

    size_t size = writes.count * KW_SCOPE_SIZE;
    if (size > batch->capacity) {
        free_scopes(batch);
        batch->scopes = rm.Alloc(size);
        batch->capacity = size;
    }
    if (size > 0) memcpy(batch->scopes, writes.bytes, size);
    batch->scope_count = writes.count;
    batch->state = OPEN;
    kw_seal_rule_open(&kw_batches_rule, writes);
}

bool kw_batches_is_open(uint64_t client_id) {
    const struct batch *batch = find_batch(client_id);
    return batch && batch->state != CLOSED;
}

void kw_batches_suspend(uint64_t client_id) {
    struct batch *batch = find_batch(client_id);
    if (!batch || batch->state != OPEN) return;
    kw_seal_rule_close(&kw_batches_rule, scopes_of(batch), kw_lease->ran_ms);
    batch->state = SUSPENDED;
}

void kw_batches_touch(uint32_t scope) {
    scope = htole32(scope);
    const struct kw_seal_scopes scopes = {(const char *)&scope, 1};
    kw_seal_rule_open(&kw_batches_rule, scopes);
    kw_seal_rule_close(&kw_batches_rule, scopes, kw_lease->ran_ms);
}

enum kw_batch_end kw_batches_end(uint64_t client_id) {
    struct batch *batch = find_batch(client_id);
    if (!close_batch(batch)) return KW_BATCH_NONE;
    return batch->epoch == kw_batches_rule.epoch ? KW_BATCH_ENDED : KW_BATCH_OUTDATED;
}

void kw_batches_forget_client(uint64_t client_id) {
    struct batch *batch = find_batch(client_id);
    if (!batch) return;
    (void)close_batch(batch);
    free_scopes(batch);
    LIST_REMOVE(batch, entry);
    rm.Free(batch);
}

/*
 * Runs seal_rule.h on a server. A batch is open from its KW.MARK until its KW.ENDMARK, or until its connection closes.
 *
 * KW.ENDMARK runs in every state, so that a write pause or a busy script delays no read. Those states allow no
 * replication. The seal then only gets its number, which a later seal confirms: a proxy repeats its seal while it
 * waits.
 */
#include "module/marks/seal_primary.h"

#include <sys/queue.h>

#include "module/lease/aof.h"
#include "module/lease/fence.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/marks/marks.h"
#include "module/marks/seal_rule.h"
#include "module/marks/seal_stream.h"
#include "module/server/argument.h"

enum { BUCKETS = 1024, INLINE_BITS_SIZE = 256, KEPT_SCOPES_SIZE = 4096 };
_Static_assert((int)KW_LEASE_RULE_MEMBERS_MAX <= (int)KW_RECEIPT_REPLICAS_MAX, "a receipt lists every member");

/* The current or last batch of a connection. */
struct batch {
    LIST_ENTRY(batch) entry;
    uint64_t client_id;
    bool is_open;
    uint64_t epoch; /* in which it was opened */
    char *scopes;   /* owned */
    size_t scope_count, capacity;
};

static struct kw_seal_rule rule;
static LIST_HEAD(, batch) batches[BUCKETS]; /* by client ID */

/* ---- The node */

static void start_epoch(void) {
    uint64_t epoch;
    rm.GetRandomBytes((unsigned char *)&epoch, sizeof(epoch));
    kw_seal_rule_start_epoch(&rule, epoch | 1, kw_lease->ran_ms);
}

static enum kw_seal_role current_role(void) {
    if (kw_context_is_replica() || kw_lease->replica || kw_lease->demoted) return KW_SEAL_DEPOSED;
    if (kw_fence_is_rejecting) return KW_SEAL_FENCED;
    if (!kw_lease->enabled) return KW_SEAL_UNLEASED;

    bool is_replaced = kw_lease->order.term && !kw_lease_rule_leads(kw_lease);
    if (is_replaced || !kw_lease->started) return KW_SEAL_FENCED;
    /* After a crash, an old record would vouch for an append-only file that lacks the writes (lease/aof.c). */
    return kw_lease_file_is_unsaved() ? KW_SEAL_FENCED : KW_SEAL_LEASED;
}

static void describe_node(struct kw_seal_node *node) {
    node->role = current_role();
    node->now_ms = kw_lease->ran_ms;
    node->covered_ms = kw_lease->covered_ms;
    node->member_count = node->role == KW_SEAL_DEPOSED ? 0 : kw_lease->member_count;
    for (unsigned i = 0; i < node->member_count; i++)
        node->members[i] = kw_seal_wire_node(kw_lease->members[i].id.bytes);
}

/* These reports confirm seals for a proxy that cannot reach a replica, and for one that has no seal in flight. */
static void on_report(rm_context *context KW_UNUSED, const char *sender, uint8_t type KW_UNUSED,
                      const unsigned char *payload, uint32_t length) {
    if (length != KW_SEAL_REPORT_LEN) return;
    struct kw_seal_node node;
    describe_node(&node);
    const char *report = (const char *)payload;
    kw_seal_rule_on_report(&rule, &node, kw_seal_wire_node(sender), kw_seal_wire_get(report, KW_REPORT_EPOCH),
                           kw_seal_wire_get(report, KW_REPORT_NUMBER));
}

void kw_seal_primary_init(rm_context *context) {
    start_epoch();
    if (rm.GetContextFlags(context) & RM_IS_CLUSTER && rm.RegisterClusterMessageReceiver)
        rm.RegisterClusterMessageReceiver(context, KW_SEAL_REPORT_MESSAGE, on_report);
}

/* A demoted node keeps its table, because the reads that it has served as a primary still need their answer. */
void kw_seal_primary_on_role_change(void) {
    if (!kw_context_is_replica()) start_epoch();
}

void kw_seal_primary_on_loading(void) {
    start_epoch();
}

void kw_seal_primary_on_primary_link(void) {
    kw_seal_rule_follow(&rule);
}

/* ---- Batches */

static struct batch *find_batch(uint64_t client_id) {
    struct batch *batch;
    LIST_FOREACH(batch, &batches[client_id % BUCKETS], entry) {
        if (batch->client_id == client_id) break;
    }
    return batch;
}

static void free_scopes(struct batch *batch) {
    if (batch->scopes) rm.Free(batch->scopes);
    batch->scopes = NULL;
    batch->capacity = 0;
}

/* Returns true if the batch was open. It may be NULL. */
static bool close_batch(struct batch *batch) {
    if (!batch || !batch->is_open) return false;
    kw_seal_rule_close(&rule, (struct kw_seal_scopes){batch->scopes, batch->scope_count}, kw_lease->ran_ms);
    batch->is_open = false;
    if (batch->capacity > KEPT_SCOPES_SIZE) free_scopes(batch);
    return true;
}

static void open_batch(uint64_t client_id, struct kw_seal_scopes writes) {
    struct batch *batch = find_batch(client_id);
    if (!batch) {
        batch = rm.Calloc(1, sizeof(*batch));
        batch->client_id = client_id;
        LIST_INSERT_HEAD(&batches[client_id % BUCKETS], batch, entry);
    }
    /* If an opening follows another one, the next seal answers for the writes of both. */
    if (!close_batch(batch)) batch->epoch = rule.epoch;

    size_t size = writes.count * KW_SCOPE_SIZE;
    if (size > batch->capacity) {
        free_scopes(batch);
        batch->scopes = rm.Alloc(size);
        batch->capacity = size;
    }
    if (size > 0) memcpy(batch->scopes, writes.bytes, size);
    batch->scope_count = writes.count;
    batch->is_open = true;
    kw_seal_rule_open(&rule, writes);
}

void kw_seal_primary_forget_client(uint64_t client_id) {
    struct batch *batch = find_batch(client_id);
    if (!batch) return;
    (void)close_batch(batch);
    free_scopes(batch);
    LIST_REMOVE(batch, entry);
    rm.Free(batch);
}

/* ---- Commands */

void kw_seal_primary_before_mark(rm_command *mark) {
    uint64_t number, link_id;
    if (rm.CommandFilterArgsCount(mark) != 3 || !kw_text_to_number(kw_argument(mark, 1), INT64_MAX, &number)) return;
    struct kw_text opening = kw_argument(mark, 2);
    (void)kw_seal_rule_parse_opening(opening.data, opening.len, &link_id);
    kw_module_marks_send_early(mark, link_id, number);
}

int kw_seal_primary_mark_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2 && argc != 3) return rm.WrongArity(context);
    uint64_t client_id = rm.GetClientId(context), link_id;
    if (argc == 3 && kw_module_marks_link_of(client_id).id) {
        struct kw_text opening = kw_text_of(argv[2]);
        open_batch(client_id, kw_seal_rule_parse_opening(opening.data, opening.len, &link_id));
    }
    return kw_module_marks_set(context, argv[1]);
}

static void replicate_seal(rm_context *context, uint64_t link_id, const struct kw_seal *seal, uint64_t number) {
    char message[KW_SEAL_STREAM_LEN] = KW_SEAL_STREAM_MAGIC, *fields = message + KW_SEAL_STREAM_MAGIC_LEN;
    kw_seal_wire_put(fields, KW_STREAMED_LINK, link_id);
    kw_seal_wire_put(fields, KW_STREAMED_MARK, seal->mark);
    kw_seal_wire_put(fields, KW_STREAMED_WORKER, seal->worker);
    kw_seal_wire_put(fields, KW_STREAMED_EPOCH, rule.epoch);
    kw_seal_wire_put(fields, KW_STREAMED_NUMBER, number);
    kw_module_marks_close(context, seal->mark, (struct kw_text){message, sizeof(message)});
}

/* The receipt lets the proxy release replies without asking this node again, so the record must be stored first. */
static void prepare_confirmation(struct kw_seal_node *node) {
    if (node->role != KW_SEAL_LEASED) return;
    kw_lease_on_wait();
    if (node->member_count == 0) return;
    kw_aof_record_now();
    if (kw_lease_file_is_unsaved()) node->role = KW_SEAL_FENCED;
}

/* `space` has room for a receipt, followed by its bits. */
static int end_batch(rm_context *context, struct kw_marked_link link, const struct kw_seal *seal, char *space) {
    struct batch *batch = find_batch(rm.GetClientId(context));
    bool has_written = close_batch(batch);
    if (link.is_trusted) kw_seal_rule_adopt(&rule, seal->epoch, seal->known);

    struct kw_seal_node node;
    describe_node(&node);
    char *bits = space + KW_SEAL_RULE_RECEIPT_MAX;
    struct kw_seal_verdict verdict = kw_seal_rule_seal(&rule, &node, seal, has_written, (uint8_t *)bits);
    if (!verdict.has_receipt) {
        kw_module_marks_close(context, seal->mark, KW_TEXT(""));
        return rm.ReplyWithSimpleString(context, "OK");
    }

    prepare_confirmation(&node);
    replicate_seal(context, link.id, seal, verdict.number);
    /* The batch's writes belong to another history than this seal, which therefore proves nothing about them. */
    if (has_written && batch->epoch != rule.epoch) node.role = KW_SEAL_DEPOSED;

    size_t len = kw_seal_rule_print_receipt(&rule, &node, verdict, space);
    memmove(space + len, bits, kw_seal_rule_bits_size(seal));
    return rm.ReplyWithStringBuffer(context, space, len + kw_seal_rule_bits_size(seal));
}

int kw_seal_primary_end_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    struct kw_marked_link link = kw_module_marks_link_of(rm.GetClientId(context));
    if (!link.id) return rm.ReplyWithError(context, KW_MARKS_NO_ID);

    struct kw_seal seal;
    struct kw_text text = kw_text_of(argv[1]);
    if (!kw_seal_rule_parse_seal(text.data, text.len, &seal)) return rm.ReplyWithError(context, "ERR invalid seal");

    char inline_space[KW_SEAL_RULE_RECEIPT_MAX + INLINE_BITS_SIZE];
    size_t size = KW_SEAL_RULE_RECEIPT_MAX + kw_seal_rule_bits_size(&seal);
    char *space = size > sizeof(inline_space) ? rm.Alloc(size) : inline_space;
    int result = end_batch(context, link, &seal, space);
    if (space != inline_space) rm.Free(space);
    return result;
}

/*
 * Runs seal_rule.h on a server. A batch is open from its KW.MARK until its KW.ENDMARK, or until its connection closes.
 *
 * KW.ENDMARK runs in every state, so that a write pause or a busy script delays no read. Those states allow no
 * replication. The seal then only gets its number, which a later seal confirms: a proxy repeats its seal while it
 * waits.
 */
#include "module/marks/seal_primary.h"

#include "module/lease/aof.h"
#include "module/lease/fence.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/marks/batches.h"
#include "module/marks/delivery.h"
#include "module/marks/marks.h"
#include "module/marks/pop_waiters.h"
#include "module/marks/seal_stream.h"
#include "module/server/argument.h"
#include "module/server/node_table.h"

enum { INLINE_BITS_SIZE = 256 };
static_assert((int)KW_LEASE_RULE_MEMBERS_MAX < (int)KW_RECEIPT_REPLICAS_MAX,
              "a receipt lists every member, and the node");

static struct kw_seal_rule *const rule = &kw_batches_rule;

static long long forced_count;

/* ---- The node */

static void start_epoch(void) {
    uint64_t epoch;
    rm.GetRandomBytes((unsigned char *)&epoch, sizeof(epoch));
    kw_seal_rule_start_epoch(rule, epoch | 1, kw_lease->ran_ms);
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
    node->limit = kw_node_table_own_id()[0] ? kw_delivery_limit() : 0;
    node->self = node->limit ? kw_seal_wire_node(kw_node_table_own_id()) : 0;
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
    kw_seal_rule_on_report(rule, &node, kw_seal_wire_node(sender), kw_seal_wire_get(report, KW_REPORT_EPOCH),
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
    kw_seal_rule_follow(rule);
}

void kw_seal_primary_print_info(rm_info_context *info) {
    rm.InfoAddFieldLongLong(info, "forced_seals", forced_count);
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
        kw_pop_waiters_on_opening(client_id);
        kw_batches_open(client_id, kw_seal_rule_parse_opening(opening.data, opening.len, &link_id));
    }
    return kw_module_marks_set(context, argv[1]);
}

/* The receipt lets the proxy release replies without asking this node again, so the record must be stored first. */
static void prepare_confirmation(struct kw_seal_node *node) {
    if (node->role != KW_SEAL_LEASED) return;
    kw_lease_on_wait();
    kw_aof_record_now(); /* also without members, because another replica can confirm a write for 'durable N' */
    if (kw_lease_file_is_unsaved()) node->role = KW_SEAL_FENCED;
}

/* `space` has room for a receipt, followed by its bits. */
static int end_batch(rm_context *context, struct kw_marked_link link, const struct kw_seal *seal, char *space) {
    uint64_t client_id = rm.GetClientId(context);
    struct kw_streamed message = {KW_STREAMED_SEAL, rule->epoch, link.id, seal->mark, .worker = seal->worker};
    kw_pop_waiters_on_seal(client_id, &message);
    kw_delivery_on_batch_end();
    enum kw_batch_end end = kw_batches_end(client_id);
    forced_count += seal->is_forced;
    if (link.is_trusted) kw_seal_rule_adopt(rule, seal->epoch, seal->known);

    struct kw_seal_node node;
    describe_node(&node);
    char *bits = space + KW_SEAL_RULE_RECEIPT_MAX;
    struct kw_seal_verdict verdict = kw_seal_rule_seal(rule, &node, seal, end != KW_BATCH_NONE, (uint8_t *)bits);
    if (!verdict.has_receipt) {
        kw_module_marks_close(context, seal->mark, NULL);
        return rm.ReplyWithSimpleString(context, "OK");
    }

    prepare_confirmation(&node);
    if (node.limit) kw_delivery_expect(seal->worker, verdict.number);
    message.number = verdict.number;
    kw_module_marks_close(context, seal->mark, &message);
    if (end == KW_BATCH_OUTDATED) node.role = KW_SEAL_DEPOSED;

    size_t len = kw_seal_rule_print_receipt(rule, &node, verdict, space);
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

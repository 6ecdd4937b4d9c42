/*
 * A seal arrives in the replication stream, so the replica has every write that the primary ran before it. That wakes
 * the KW.APPLIED of the worker that has sent the seal. The primary gets the same report on the cluster bus.
 *
 * A report confirms writes, like an acknowledgment in the replication protocol. It therefore needs the same two steps
 * before it leaves the process: the check for a rejected write, and the record of the append-only file.
 */
#include "module/marks/seal_replica.h"

#include <sys/queue.h>

#include "base/safety_times.h"
#include "module/lease/aof.h"
#include "module/lease/divergence.h"
#include "module/marks/mark_table.h"
#include "module/marks/pop_proof.h"
#include "module/server/argument.h"
#include "module/server/client.h"
#include "module/server/context.h"
#include "module/server/node_table.h"

enum { BUCKETS = 256, REPORTS_PER_SEAL = 5 }; /* the bus is silent after this many, so an idle node stays idle */

struct position {
    uint64_t epoch, number;
};

/* A connection that has sent KW.APPLIED. */
struct watcher {
    LIST_ENTRY(watcher) by_client, by_worker;
    uint64_t client_id, worker;
    rm_blocked *blocked; /* or NULL */
    bool has_news;       /* a seal of its worker has arrived since its last reply */
};

static LIST_HEAD(, watcher) by_client[BUCKETS], by_worker[BUCKETS];
static struct position applied, checked; /* the last seal that has arrived, and the last one that may be reported */
static unsigned reports_left;            /* a timer is running unless this is 0 */

/* ---- Reports */

static void check_applied(void) {
    if (applied.epoch == checked.epoch && applied.number == checked.number) return;
    if (kw_divergence_check_often()) return;
    kw_aof_record_now();
    checked = applied;
}

static void print_report(char report[KW_SEAL_REPORT_LEN]) {
    check_applied();
    const char *own_id = kw_node_table_own_id();
    kw_seal_wire_put(report, KW_REPORT_NODE, own_id[0] ? kw_seal_wire_node(own_id) : 0);
    kw_seal_wire_put(report, KW_REPORT_EPOCH, checked.epoch);
    kw_seal_wire_put(report, KW_REPORT_NUMBER, checked.number);
}

static void on_tick(rm_context *context KW_UNUSED, void *data KW_UNUSED) {
    if (--reports_left > 0) rm.CreateTimer(kw_context, KW_LEASE_TICK_MS, on_tick, NULL);
    if (!kw_node_table_primary_id()[0]) return;

    char report[KW_SEAL_REPORT_LEN];
    print_report(report);
    rm.SendClusterMessage(kw_context, kw_node_table_primary_id(), KW_SEAL_REPORT_MESSAGE, report, sizeof(report));
}

static void keep_reporting(void) {
    if (!kw_node_table_own_id()[0]) return; /* there is no cluster bus */
    if (reports_left == 0) rm.CreateTimer(kw_context, KW_LEASE_TICK_MS, on_tick, NULL);
    reports_left = REPORTS_PER_SEAL;
}

/* A promoted node no longer looks for rejected writes, so it must not report a seal that it has not checked. */
void kw_seal_replica_on_role_change(void) {
    applied = checked;
    if (!kw_context_is_replica()) kw_pop_proof_conclude();
}

void kw_seal_replica_on_loading(void) {
    applied = checked = (struct position){0};
    kw_pop_proof_clear();
}

/* CLUSTER RESET empties a replica. */
void kw_seal_replica_on_flush(void) {
    if (!kw_context_is_replica()) kw_seal_replica_on_loading();
}

/* ---- Watchers */

static struct watcher *find_watcher(uint64_t client_id) {
    struct watcher *watcher;
    LIST_FOREACH(watcher, &by_client[client_id % BUCKETS], by_client) {
        if (watcher->client_id == client_id) break;
    }
    return watcher;
}

static struct watcher *add_watcher(uint64_t client_id, uint64_t worker) {
    struct watcher *watcher = rm.Calloc(1, sizeof(*watcher));
    *watcher = (struct watcher){.client_id = client_id, .worker = worker, .has_news = true};
    LIST_INSERT_HEAD(&by_client[client_id % BUCKETS], watcher, by_client);
    LIST_INSERT_HEAD(&by_worker[worker % BUCKETS], watcher, by_worker);
    return watcher;
}

/* The server frees the handle only after this, also if the client is gone. */
static void unblock(struct watcher *watcher) {
    if (watcher->blocked) rm.UnblockClient(watcher->blocked, NULL);
    watcher->blocked = NULL;
}

void kw_seal_replica_forget_client(uint64_t client_id) {
    struct watcher *watcher = find_watcher(client_id);
    if (!watcher) return;
    unblock(watcher);
    LIST_REMOVE(watcher, by_client);
    LIST_REMOVE(watcher, by_worker);
    rm.Free(watcher);
}

static int reply_with_report(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    struct watcher *watcher = find_watcher(rm.GetClientId(context));
    if (watcher) watcher->has_news = false;
    char report[KW_SEAL_REPORT_LEN];
    print_report(report);
    return rm.ReplyWithStringBuffer(context, report, sizeof(report));
}

int kw_seal_replica_applied_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t worker, client_id = rm.GetClientId(context);
    struct watcher *watcher = find_watcher(client_id);
    if (!watcher && !kw_server_client_is_authenticated(context))
        return rm.ReplyWithError(context, KW_NOT_AUTHENTICATED);
    if (argc != 2) return rm.WrongArity(context);
    if (!kw_string_to_number(argv[1], UINT64_MAX, &worker)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (!watcher) watcher = add_watcher(client_id, worker);
    if (watcher->worker != worker) return rm.ReplyWithError(context, "ERR this connection watches another worker");

    bool may_block = !(rm.GetContextFlags(context) & RM_DENIES_BLOCKING);
    if (watcher->has_news || !may_block) return reply_with_report(context, argv, argc);
    unblock(watcher); /* the server itself may have ended the previous call */
    watcher->blocked = rm.BlockClient(context, reply_with_report, NULL, NULL, 0);
    return RM_OK;
}

/* ---- The replication stream */

/* The filter cannot tell who has sent a command, and it sees a queued one before EXEC. A command has neither problem.
 */
bool kw_seal_replica_filter_ping(rm_command *ping) {
    struct kw_streamed message;
    if (rm.CommandFilterArgsCount(ping) != 2 || !kw_seal_stream_parse(kw_argument(ping, 1), &message)) return false;
    if (!kw_context_is_replica() || kw_context_is_in_script()) return false;
    kw_argument_replace(ping, 0, KW_TEXT(KW_ARRIVED_COMMAND));
    return true;
}

static void take_seal(const struct kw_streamed *seal) {
    kw_mark_table_put((struct kw_mark){seal->link, seal->mark, .is_own = false});
    applied = (struct position){seal->epoch, seal->number};
    keep_reporting();

    struct watcher *watcher;
    LIST_FOREACH(watcher, &by_worker[seal->worker % BUCKETS], by_worker) {
        if (watcher->worker != seal->worker) continue;
        watcher->has_news = true;
        unblock(watcher);
    }
}

int kw_seal_replica_arrived_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    struct kw_text text = kw_text_of(argv[1]);
    struct kw_streamed message;
    bool is_from_primary = rm.GetContextFlags(context) & RM_IS_REPLICATED && kw_context_is_replica();
    if (!is_from_primary || !kw_seal_stream_parse(text, &message))
        return rm.ReplyWithStringBuffer(context, text.data, text.len); /* as PING would */

    kw_pop_proof_on_message(&message);
    if (message.kind == KW_STREAMED_SEAL) take_seal(&message);
    return rm.ReplyWithSimpleString(context, "OK");
}

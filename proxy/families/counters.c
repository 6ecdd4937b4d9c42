/*
 * KEYWAY FAMILY STATS. Each worker reports its counters to the metadata leader (meta/families/commands.c). The
 * command sums this proxy's workers, then adds the other proxies' counters from the leader. Without a leader, it
 * returns only the local ones.
 */
#include "proxy/families/counters.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/family_stats.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/worker_leader.h"
#include "proxy/meta/service_call.h"
#include "proxy/request/enqueue.h"

enum {
    REPORT_US = 2 * 1000 * 1000,
    REFRESH_US = 10 * 1000 * 1000, /* resend unchanged counters before they expire */
    QUERY_TIMEOUT_MS = 500,
};

static const char *const events[KW_FAMILY_EVENTS] = {
    [KW_FAMILY_CALLS] = "calls",
    [KW_FAMILY_UNTAGGED] = "untagged",
    [KW_FAMILY_TRIMS] = "trimmed",
    [KW_FAMILY_LONG_MEMBERS] = "long_members",
    [KW_FAMILY_SLOW_SCRIPTS] = "slow_scripts",
};

/* ---- reporting */

static void add_number(struct kw_args *args, unsigned long long number) {
    char text[24];
    snprintf(text, sizeof(text), "%llu", number);
    kw_args_add_text(args, text);
}

static void send_report(struct kw_worker *worker, struct kw_meta_client *leader) {
    const struct kw_family_stats *uses = worker->keyspace.family_uses;
    const struct kw_families *families = kw_namespace_families();
    const struct kw_arg head[] = {{"KEYWAY", 6}, {"FAMILY", 6}, {"COUNTS", 6}, kw_arg_of(worker->server->info.run_id)};
    size_t rows = uses && uses->count == kw_families_count(families) ? uses->count : 0;
    struct kw_args args = {0};
    kw_args_add(&args, head, KW_ARRAY_LEN(head));
    add_number(&args, worker->index);
    for (size_t i = 0; i < rows; i++) {
        kw_args_add_text(&args, kw_families_name(families, i));
        for (int event = 0; event < KW_FAMILY_EVENTS; event++) {
            add_number(&args, uses->rows[i].counts[event]);
            kw_args_add_text(&args, uses->rows[i].examples[event]);
        }
    }
    kw_service_call_leader(leader, args.argv, args.argc, QUERY_TIMEOUT_MS, NULL, NULL);
    kw_args_deinit(&args);
}

void kw_family_counters_tick(struct kw_worker *worker) {
    const struct kw_family_stats *uses = worker->keyspace.family_uses;
    uint64_t total = 0, since_us = kw_worker_now_us(worker) - worker->keyspace.family_reported_us;
    if ((!uses && !worker->keyspace.family_reported) || since_us < REPORT_US) return;
    for (size_t i = 0; uses && i < uses->count; i++) {
        for (int event = 0; event < KW_FAMILY_EVENTS; event++) total += uses->rows[i].counts[event];
    }
    if (total == worker->keyspace.family_reported && since_us < REFRESH_US) return;
    struct kw_meta_client *leader = kw_worker_leader(worker);
    worker->keyspace.family_reported = total;
    worker->keyspace.family_reported_us = kw_worker_now_us(worker);
    if (leader) send_report(worker, leader);
}

/* ---- STATS */

struct stats {
    struct kw_worker *worker;
    struct kw_request *req;
    const struct kw_families *families; /* borrowed */
    struct kw_family_stats *sum;        /* owned */
    int only;                           /* index of the requested family, or -1 for all */
};

static void print_use(struct kw_str *out, int resp, const char *name, const struct kw_family_counters *use) {
    size_t examples = 0;
    for (int event = 0; event < KW_FAMILY_EVENTS; event++) examples += use->examples[event][0] != '\0';
    kw_str_resp_map(out, resp, 1 + KW_FAMILY_EVENTS + examples);
    kw_str_resp_named_text(out, "name", name);
    for (int event = 0; event < KW_FAMILY_EVENTS; event++) {
        kw_str_resp_named_int(out, events[event], (long long)use->counts[event]);
        if (!use->examples[event][0]) continue;
        struct kw_str field = {0};
        kw_str_printf(&field, "%s_example", events[event]);
        kw_str_resp_named_text(out, field.data, use->examples[event]);
        kw_str_deinit(&field);
    }
}

/* Adds the KW_FAMILY_FIELDS fields of one family from another proxy. */
static void add_family(struct stats *stats, struct kw_resp_reader *reader) {
    struct kw_family_counters use = {0};
    struct kw_arg name = kw_resp_take_string(reader);
    int family = kw_families_index(stats->families, name);
    for (int event = 0; event < KW_FAMILY_EVENTS; event++) {
        struct kw_arg count = kw_resp_take_string(reader);
        struct kw_arg example = kw_resp_take_string(reader);
        use.counts[event] = (uint64_t)kw_arg_signed_digits(count.data, count.data + count.len);
        snprintf(use.examples[event], sizeof(use.examples[event]), "%.*s", (int)example.len, example.data);
    }
    if (family >= 0 && !reader->failed) kw_family_stats_add(&stats->sum->rows[family], &use);
}

/* Completes the request, and frees `stats`. */
static void finish(struct stats *stats) {
    struct kw_str out = {0};
    kw_str_resp_array(&out, stats->only < 0 ? stats->sum->count : 1);
    for (size_t i = 0; i < stats->sum->count; i++) {
        if (stats->only < 0 || stats->only == (int)i)
            print_use(&out, kw_request_resp(stats->req), kw_families_name(stats->families, i), &stats->sum->rows[i]);
    }
    kw_async_finish(stats->worker, stats->req, &out);
    kw_worker_wake(stats->worker); /* this may run from a timer, so do not wait for another event */
    kw_str_deinit(&out);
    kw_free(stats->sum);
    kw_free(stats);
}

static bool on_remote_stats(void *ctx, const char *reply, size_t len) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    size_t count = kw_resp_take_array(&reader);
    for (size_t i = 0; count % KW_FAMILY_FIELDS == 0 && i < count; i += KW_FAMILY_FIELDS) add_family(ctx, &reader);
    finish(ctx);
    return true;
}

static void collect_stats(struct kw_worker *worker, void *context) {
    struct stats *stats = context;
    const struct kw_family_stats *uses = worker->keyspace.family_uses;
    if (!uses || uses->count != stats->sum->count) return; /* the families have just changed */
    for (size_t i = 0; i < uses->count; i++) kw_family_stats_add(&stats->sum->rows[i], &uses->rows[i]);
}

static void on_collected(struct kw_worker *worker, void *stats) {
    struct kw_meta_client *leader = kw_worker_leader(worker);
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"FAMILY", 6}, {"COUNTS", 6}, kw_arg_of(worker->server->info.run_id)};
    if (leader) {
        kw_service_call_leader(leader, argv, KW_ARRAY_LEN(argv), QUERY_TIMEOUT_MS, on_remote_stats, stats);
    } else {
        finish(stats);
    }
}

void kw_family_counters_cmd_stats(struct kw_command_call *call) {
    const struct kw_families *families = kw_namespace_families();
    int only = call->argc > 3 ? kw_families_index(families, call->argv[3]) : -1;
    if (call->argc > 3 && only < 0) {
        kw_str_resp_error(call->out, "ERR No such family");
        return;
    }
    struct kw_worker *home = call->session->worker;
    struct stats *stats = kw_calloc(1, sizeof(*stats));
    struct kw_request *req = kw_request_enqueue_async(&call->session->pipeline, call->cmd);
    *stats = (struct stats){home, req, families, kw_family_stats_new(kw_families_count(families)), only};
    kw_server_walk(home->server, &home->mailbox, collect_stats, on_collected, stats);
}

/* KEYWAY FAMILY: LIST, STATS, and the subcommands that the metadata leader carries out (meta/families/commands.c). */
#include "proxy/families/command.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/config/config.h"
#include "base/resp/value_reader.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/family_stats.h"
#include "cluster/keyspace/numbered_databases.h"
#include "proxy/core/leader_client.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/call.h"
#include "proxy/meta/families.h"
#include "proxy/request/async.h"

enum { CHANGE_TIMEOUT_MS = 3600 * 1000 }; /* the nodes search their keys slowly, so that clients do not notice */

/* ---- LIST */

struct listing {
    struct kw_command_call *call;
    size_t index;
};

/* The deleted families come last. */
static int put_entry(void *ctx, const struct kw_arg *args, size_t count) {
    struct listing *listing = ctx;
    const struct kw_families *families = kw_namespace_families();
    struct kw_str options = {0}, *out = listing->call->out;
    if (listing->index == kw_families_count(families)) return 0;
    bool is_learned = kw_families_learned(families, listing->index++) != NULL;
    for (size_t i = 2; i < count; i++) kw_str_printf(&options, "%s%s", i > 2 ? " " : "", args[i].data);
    kw_str_resp_map(out, listing->call->resp, is_learned ? 4 : 3);
    kw_str_resp_text(out, "name");
    kw_str_resp_bulk(out, args[0].data, args[0].len);
    kw_str_resp_text(out, "pattern");
    kw_str_resp_bulk(out, args[1].data, args[1].len);
    kw_str_resp_text(out, "options");
    kw_str_resp_bulk(out, options.data, options.len);
    if (is_learned) kw_str_resp_named_text(out, "reason", "Learned for a job queue.");
    kw_str_deinit(&options);
    return 0;
}

void kw_cmd_keyway_family_list(struct kw_command_call *call) {
    const struct kw_families *families = kw_namespace_families();
    kw_str_resp_array(call->out, kw_families_count(families));
    if (kw_families_count(families))
        kw_config_table_each(kw_families_text(families), put_entry, &(struct listing){call, 0});
}

/* ---- SET, LEARN, DEL, RELEASE and CANCEL */

struct change {
    struct kw_worker *worker;
    struct kw_request *req;
};

static bool on_changed(void *ctx, const char *reply, size_t len) {
    struct change *change = ctx;
    kw_request_finish_async(change->worker, change->req, &(struct kw_str){.data = (char *)reply, .len = len});
    kw_free(change);
    return true;
}

void kw_cmd_keyway_family_change(struct kw_command_call *call) {
    struct kw_worker *worker = call->session->worker;
    if (!worker->server->meta_sync) {
        kw_str_resp_error(call->out, "ERR Changing families at run time requires the metadata service. Set "
                                     "'meta-nodes', or use the 'family' directive on every proxy.");
        return;
    }
    if (!kw_families_are_confirmed(worker->server)) {
        kw_str_resp_error(call->out, "ERR The metadata service is unreachable. No changes were made.");
        return;
    }
    struct change *change = kw_malloc(sizeof(*change));
    *change = (struct change){worker, kw_request_new_async(&call->session->pipeline, call->cmd)};
    call->session->pipeline.wait_idle = true;
    kw_leader_send(kw_worker_leader(worker), &(struct kw_leader_request){.argv = call->argv,
                                                                         .argc = call->argc,
                                                                         .resp = call->resp,
                                                                         .timeout_ms = CHANGE_TIMEOUT_MS,
                                                                         .fn = on_changed,
                                                                         .ctx = change});
}

/* ---- Counters */

/*
 * KEYWAY FAMILY STATS. Each worker reports its counters to the metadata leader (meta/families/commands.c). The
 * command sums this proxy's workers, then adds the other proxies' counters from the leader. Without a leader, it
 * returns only the local ones.
 */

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
    kw_leader_query(leader, args.argv, args.argc, QUERY_TIMEOUT_MS, NULL, NULL);
    kw_args_deinit(&args);
}

void kw_family_stats_tick(struct kw_worker *worker) {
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
        use.counts[event] = (uint64_t)kw_signed_digits(count.data, count.data + count.len);
        snprintf(use.examples[event], sizeof(use.examples[event]), "%.*s", (int)example.len, example.data);
    }
    if (family >= 0 && !reader->failed) kw_family_counters_add(&stats->sum->rows[family], &use);
}

/* Completes the request, and frees `stats`. */
static void finish(struct stats *stats) {
    struct kw_str out = {0};
    kw_str_resp_array(&out, stats->only < 0 ? stats->sum->count : 1);
    for (size_t i = 0; i < stats->sum->count; i++) {
        if (stats->only < 0 || stats->only == (int)i)
            print_use(&out, kw_request_resp(stats->req), kw_families_name(stats->families, i), &stats->sum->rows[i]);
    }
    kw_request_finish_async(stats->worker, stats->req, &out);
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
    for (size_t i = 0; i < uses->count; i++) kw_family_counters_add(&stats->sum->rows[i], &uses->rows[i]);
}

static void on_collected(struct kw_worker *worker, void *stats) {
    struct kw_meta_client *leader = kw_worker_leader(worker);
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"FAMILY", 6}, {"COUNTS", 6}, kw_arg_of(worker->server->info.run_id)};
    if (leader) {
        kw_leader_query(leader, argv, KW_ARRAY_LEN(argv), QUERY_TIMEOUT_MS, on_remote_stats, stats);
    } else {
        finish(stats);
    }
}

void kw_cmd_keyway_family_stats(struct kw_command_call *call) {
    const struct kw_families *families = kw_namespace_families();
    int only = call->argc > 3 ? kw_families_index(families, call->argv[3]) : -1;
    if (call->argc > 3 && only < 0) {
        kw_str_resp_error(call->out, "ERR No such family");
        return;
    }
    struct kw_worker *home = call->session->worker;
    struct stats *stats = kw_calloc(1, sizeof(*stats));
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    *stats = (struct stats){home, req, families, kw_family_stats_new(kw_families_count(families)), only};
    kw_server_walk(home->server, &home->mailbox, collect_stats, on_collected, stats);
}

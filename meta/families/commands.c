/*
 * KEYWAY FAMILY: reads and changes the key families (cluster/keyspace/families.h). The leader carries out one change at
 * a time (meta/families/mover.h), and replies when its keys have moved.
 */
#include "meta/families/commands.h"

#include "base/alloc.h"
#include "base/args.h"
#include "base/clock.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/family_stats.h"
#include "cluster/restore.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/families/learning.h"

enum { SET, DEL, RELEASE };

/* The counters of one worker. */
struct counts {
    struct counts *next;
    uint64_t at_ms;
    uint64_t families;     /* version of the families that they refer to */
    struct kw_args values; /* owned; KW_FAMILY_FIELDS for each family */
    struct kw_args sender; /* owned; the IDs of the proxy and of the worker */
};

struct families {
    struct kw_family_mover *mover; /* owned; NULL unless this node leads */
    struct kw_families *parsed;    /* owned; the families with `version` */
    uint64_t version;
    struct counts *counts; /* owned; a list */
};

static struct families *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_families_feature);
}

/* Returns the version of the active families, or 0 if they were never set. */
static uint64_t families_version(const struct kw_api *api) {
    return kw_meta_state_version(kw_api_state(api), KW_META_FAMILIES, KW_FAMILIES_ROW);
}

const struct kw_families *kw_family_commands_active(const struct kw_api *api) {
    struct families *state = state_of(api);
    uint64_t version = families_version(api);
    if (version != state->version) {
        kw_families_free(state->parsed);
        state->parsed =
            kw_family_mover_record_parse(kw_meta_state_value(kw_api_state(api), KW_META_FAMILIES, KW_FAMILIES_ROW));
        state->version = version;
    }
    return state->parsed ? state->parsed : &kw_families_none;
}

const char *kw_family_commands_alarm(const struct kw_api *api) {
    const struct kw_family_mover *mover = state_of(api)->mover;
    const char *alarm = kw_family_mover_alarm(mover);
    return !alarm && kw_family_mover_is_waiting(mover) ? "a primary is not responding, or its replica lags" : alarm;
}

void kw_family_commands_change(struct kw_api *api, const struct kw_family_request *request) {
    struct kw_family_mover *mover = state_of(api)->mover;
    const char *error = !mover                         ? "this metadata node is not the leader"
                        : kw_family_mover_alarm(mover) ? "an earlier move is stalled. Run `keyway-cli status`"
                                                       : NULL;
    if (error)
        request->done(request->ctx, &(struct kw_family_outcome){KW_FAMILY_BUSY, .error = error});
    else
        kw_family_mover_request(mover, request);
}

void kw_family_commands_reply(struct kw_api_pending *pending, const struct kw_family_outcome *outcome,
                              const char *effect, const char *remedy) {
    if (outcome->in_doubt)
        kw_str_resp_error(&pending->reply, "INDOUBT %s, so the change may or may not be applied. It is safe to retry",
                          outcome->error);
    else if (outcome->error)
        kw_str_resp_error(&pending->reply, "ERR Cannot update the families: %s.%s%s", outcome->error, effect,
                          outcome->status == KW_FAMILY_BUSY ? " Try again."
                          : outcome->needs_force            ? remedy
                                                            : "");
    else
        kw_str_resp_simple(&pending->reply, "OK");
    kw_api_pending_done(pending);
}

/* ---- commands */

/* An operator's SET, DEL or RELEASE. */
struct change {
    struct kw_api_pending *pending;
    int variant;
    struct kw_args args;
};

static struct kw_families *edit(void *ctx, const struct kw_families *from, struct kw_str *text) {
    static const char *const verbs[] = {[SET] = "Set", [DEL] = "Deleted", [RELEASE] = "Released the names of"};
    const struct change *change = ctx;
    const struct kw_args *args = &change->args;
    char why[200];
    struct kw_families *to = change->variant == RELEASE
                                 ? kw_family_change_release(from, args->argv[0])
                                 : kw_family_change_edit(from, args->argv, args->argc, why, sizeof(why));
    if (!to) {
        kw_str_append_text(text, why);
        return NULL;
    }
    bool is_preset = args->argc > 2 && kw_arg_is(&args->argv[1], "preset");
    kw_str_printf(text, "%s key family '%s'", verbs[change->variant], args->argv[0].data);
    if (args->argc > 1) kw_str_printf(text, " (%s%s)", is_preset ? "preset " : "", args->argv[1 + is_preset].data);
    kw_str_append_text(text, ".");
    for (char *at = text->data; (at = strchr(at, '\n'));) *at = ' ';
    return to;
}

static void on_changed(void *ctx, const struct kw_family_outcome *outcome) {
    struct change *change = ctx;
    kw_family_commands_reply(change->pending, outcome, " No changes were made.", " Add FORCE to accept that.");
    kw_args_deinit(&change->args);
    kw_free(change);
}

static void handle_family_change(struct kw_api_call *call) {
    int variant = call->command->variant;
    bool force = call->arg_count > 1 && kw_arg_is(&call->args[call->arg_count - 1], "force");
    size_t count = call->arg_count - force;
    if (variant == SET ? count < 2 : count != 1) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for '%s' command", call->command->name);
        return;
    }
    if (!kw_api_call_require_leader(call)) return;
    const struct kw_families *families = kw_family_commands_active(call->api);
    int index = kw_families_index(families, call->args[0]);
    if (variant == DEL && !force && index >= 0 && kw_families_learned(families, (size_t)index)) {
        kw_learning_undo_handle_del(call);
        return;
    }
    struct change *change = kw_calloc(1, sizeof(*change));
    change->pending = kw_api_call_defer(call);
    change->variant = variant;
    kw_args_add(&change->args, call->args, count);
    kw_family_commands_change(call->api, &(struct kw_family_request){edit, on_changed, change,
                                                                     .max_pause_ms = force ? 0 : KW_FAMILIES_PAUSE_MS});
}

static void handle_family_cancel(struct kw_api_call *call) {
    struct kw_family_mover *mover = state_of(call->api)->mover;
    if (!kw_api_call_require_leader(call)) return;
    if (mover && kw_family_mover_cancel(mover))
        kw_str_resp_simple(call->out, "OK");
    else
        kw_str_resp_error(call->out, "ERR no change of the key families is in progress that can still be canceled");
}

/*
 * STATE id: returns the active families' version and lines, 1 if the nodes have them, the number of other proxies, and
 * the version of an unfinished restore's record or 0.
 */
static void handle_family_state(struct kw_api_call *call) {
    KW_ASSERT(call->linear);
    const struct kw_pages_table *proxies = kw_api_table(call->api, KW_META_PROXIES);
    struct kw_pages_table_item active, item;
    kw_api_lookup(call->api, KW_META_FAMILIES, KW_FAMILIES_ROW, &active);
    kw_str_resp_array(call->out, 5);
    kw_str_resp_int(call->out, (long long)active.version);
    kw_str_resp_bulk(call->out, active.value, active.value_len);
    kw_str_resp_int(call->out, kw_api_slot_map(call->api)->node_count > 0 &&
                                   kw_api_lookup(call->api, KW_META_FAMILIES, KW_FAMILIES_EVENT, &item));
    kw_str_resp_int(call->out, (long long)kw_pages_table_count(proxies) -
                                   kw_pages_table_get(proxies, call->args[0].data, call->args[0].len, &item));
    kw_str_resp_int(call->out,
                    (long long)kw_meta_state_version(kw_api_state(call->api), KW_META_FAMILIES, KW_RESTORE_KEY));
}

/*
 * ---- counters
 * KEYWAY FAMILY COUNTS: collects the key family counters of all proxy workers, so that any proxy can report totals. The
 * leader keeps them in memory only. Workers resend them every few seconds, which also informs a new leader.
 */

enum { COUNTS_TTL_MS = 30 * 1000, ROWS_MAX = 10000 };

static void drop_counts(struct counts **at) {
    struct counts *entry = *at;
    *at = entry->next;
    kw_args_deinit(&entry->values);
    kw_args_deinit(&entry->sender);
    kw_free(entry);
}

/* The first two fields are the name and the calls. A worker's count starts over when the families change. */
static void note_uses(struct kw_api *api, const struct kw_args *before, const struct kw_arg *values, size_t count) {
    for (size_t at = 0; at + KW_FAMILY_FIELDS <= count; at += KW_FAMILY_FIELDS) {
        bool is_same = before && at + 1 < before->argc && kw_arg_same(before->argv[at], values[at]) &&
                       kw_arg_same(before->argv[at + 1], values[at + 1]);
        if (!is_same && !kw_arg_equals(values[at + 1], "0")) kw_learning_eviction_note_use(api, values[at]);
    }
}

static void store_counts(struct kw_api *api, const struct kw_arg *args, size_t count) {
    struct counts **at = &state_of(api)->counts;
    size_t rows = 0;
    for (; *at && !(kw_arg_same(args[0], (*at)->sender.argv[0]) && kw_arg_same(args[1], (*at)->sender.argv[1])); rows++)
        at = &(*at)->next;
    note_uses(api, *at ? &(*at)->values : NULL, args + 2, count - 2);
    if (*at) drop_counts(at);
    if (count == 2 || rows >= ROWS_MAX) return;
    struct counts *entry = kw_calloc(1, sizeof(*entry));
    *entry =
        (struct counts){state_of(api)->counts, .at_ms = kw_clock_loop_ms(api->loop), .families = families_version(api)};
    kw_args_add(&entry->sender, args, 2);
    kw_args_add(&entry->values, args + 2, count - 2);
    state_of(api)->counts = entry;
}

/* COUNTS id [worker [value ...]]: replaces a worker's counters or, without a worker, returns those of other proxies. */
static void handle_family_counts(struct kw_api_call *call) {
    const struct kw_api *api = call->api;
    struct kw_api_list values = {0};
    if (!kw_api_call_require_leader(call)) return;
    if (call->arg_count > 1) {
        store_counts(call->api, call->args, call->arg_count);
        kw_str_resp_simple(call->out, "OK");
        return;
    }
    for (const struct counts *entry = state_of(api)->counts; entry; entry = entry->next) {
        /* Only the counters of another proxy that refer to the current families count. */
        if (entry->families != families_version(api) || kw_arg_same(call->args[0], entry->sender.argv[0])) continue;
        for (size_t i = 0; i < entry->values.argc; i++)
            kw_api_list_add(&values, entry->values.argv[i].data, entry->values.argv[i].len);
    }
    kw_api_list_write(&values, call->out);
}

static void expire_counts(struct kw_api *api) {
    uint64_t now = kw_clock_loop_ms(api->loop);
    for (struct counts **at = &state_of(api)->counts; *at;) {
        if (!api->leading || now - (*at)->at_ms > COUNTS_TTL_MS) {
            drop_counts(at);
        } else {
            at = &(*at)->next;
        }
    }
}

/* ---- lifecycle */

static void on_stop(struct kw_api *api) {
    struct kw_family_mover *mover = state_of(api)->mover;
    state_of(api)->mover = NULL;
    if (mover) kw_family_mover_close(mover);
}

static void on_leadership(struct kw_api *api) {
    on_stop(api);
    if (api->leading && api->failover) state_of(api)->mover = kw_family_mover_new(api);
}

static void on_free(struct kw_api *api) {
    while (state_of(api)->counts) drop_counts(&state_of(api)->counts);
    kw_families_free(state_of(api)->parsed);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|family", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|family|cancel", 3, KW_API_WRITE, KW_API_NO_ID, handle_family_cancel, 0, "", "Stop all pending changes of the key families, and delete their copies."},
    {"keyway|family|counts", -4, KW_API_WRITE, KW_API_NO_ID, handle_family_counts, 0, "<id> [<worker> [<word> ...]]", "Store a proxy worker's key family counters, or return the counters of the other proxies."},
    {"keyway|family|del", -4, KW_API_WRITE, KW_API_NO_ID, handle_family_change, DEL, "<name> [FORCE]", "Delete a key family, and move its keys back."},
    {"keyway|family|learn", -5, KW_API_WRITE, KW_API_NO_ID, kw_learning_handle_learn, 0, "<library> <prefix> [PAUSE <milliseconds>] [SLOT <slot>]", "Learn the key family of a job queue now, and move its keys."},
    {"keyway|family|release", 4, KW_API_WRITE, KW_API_NO_ID, handle_family_change, RELEASE, "<name>", "Let clients use the stored names of a deleted key family."},
    {"keyway|family|relocate", 5, KW_API_WRITE, KW_API_NO_ID, kw_learning_handle_relocate, 0, "<slot> <node>", "Move the learned key families of a slot to another primary."},
    {"keyway|family|set", -5, KW_API_WRITE, KW_API_NO_ID, handle_family_change, SET, "<name> <pattern> [<option> <value> ...] [FORCE]", "Add or replace a key family, and move its keys."},
    {"keyway|family|state", 4, KW_API_READ, KW_API_LEADER_ONLY, handle_family_state, 0, "<id>", "Return the active key families. Used by proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_families_feature = {commands,
                                                   KW_ARRAY_LEN(commands),
                                                   sizeof(struct families),
                                                   {[KW_API_ON_LEADERSHIP] = on_leadership,
                                                    [KW_API_ON_TICK] = expire_counts,
                                                    [KW_API_ON_STOP] = on_stop,
                                                    [KW_API_ON_FREE] = on_free}};

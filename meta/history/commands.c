/*
 * KEYWAY HISTORY returns the events that the state machine has recorded. The state machine does not see elections or
 * membership changes, so the leader copies both into the table "cluster", where a change becomes an event.
 */
#include "meta/history/commands.h"

#include "base/clock.h"
#include "base/printable.h"
#include "base/secret.h"
#include "cluster/flush_report.h"
#include "cluster/migration/op.h"
#include "meta/api/address.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"
#include "meta/history/text.h"

enum { DEFAULT_COUNT = 100, SAME_LOSS_MS = 15 * 60 * 1000, ADDRESS_MAX = (KW_EVENT_TEXT_MAX - 30) / 2 };
enum { SAME_FLUSH_MS = 60 * 1000, SAME_FLUSH_SCRIPT_MS = 60 * 60 * 1000 };
enum { SAME_FLUSHES_PER_DAY = 24, DAY_MS = 24 * 60 * 60 * 1000 };

/* ---- names and messages, which docs/operate/monitoring.md lists */

/*
 * In a message, %n is the shard, %s, %b and %a are the texts `subject`, `before` and `after`, and %0 to %2 are the
 * numbers. Types without a message have a function below.
 */
static const struct {
    const char *name, *message;
    bool warning;
} types[KW_EVENT_TYPES] = {
    [KW_EVENT_CLUSTER_ATTACHED] = {"cluster-attached", "Attached a cluster (shards: %0, nodes: %1).", false},
    [KW_EVENT_CLUSTER_DETACHED] = {"cluster-detached", "Detached the cluster.", false},
    [KW_EVENT_SHARD_ADDED] = {"shard-added", "Added shard %n with primary %s.", false},
    [KW_EVENT_SHARD_REMOVED] = {"shard-removed", "Removed shard %n.", false},
    [KW_EVENT_NODE_ADDED] = {"node-added", "Redis node %s joined the cluster.", false},
    [KW_EVENT_NODE_REMOVED] = {"node-removed", "Redis node %s left the cluster.", false},
    [KW_EVENT_NODE_FAILED] = {"node-failed", "Redis node %s is marked as failed.", true},
    [KW_EVENT_DISK_FAILED] = {"node-disk-failed",
                              "Primary %s of shard %n cannot write to disk, so a replica is replacing it. The node may "
                              "exit. Free up space on its disk, then start it again.",
                              true},
    [KW_EVENT_NODE_RECOVERED] = {"node-recovered", "Redis node %s is no longer marked as failed.", false},
    [KW_EVENT_NODE_MOVED] = {"node-moved", "Redis node %b changed its address to %s.", false},
    [KW_EVENT_REPLICA_ADDED] = {"shard-replica-added", "Redis node %s became a replica of shard %n.", false},
    [KW_EVENT_FAILOVER_STARTED] = {"failover-started", NULL, false},
    [KW_EVENT_FAILOVER_COMPLETED] = {"failover-completed", NULL, false},
    [KW_EVENT_FAILOVER_ABORTED] = {"failover-aborted", "Aborted the failover of shard %n. %s is still the primary.",
                                   true},
    [KW_EVENT_FAILOVER_PAUSED] = {"failover-paused", NULL, true},
    [KW_EVENT_FAILOVER_RESUMED] = {"failover-resumed", NULL, false},
    [KW_EVENT_FAILBACK] = {"failback", "Failing back to spread the primaries: %a.", false},
    [KW_EVENT_WRITES_LOST] = {"writes-lost",
                              "Acknowledged writes were lost: %s failed before its last writes reached its successor "
                              "%a. Check the DURABILITY section of `keyway-cli status`.",
                              true},
    [KW_EVENT_FLUSH] = {"flush", NULL, true},
    [KW_EVENT_MIGRATION_STARTED] = {"migration-started", NULL, false},
    [KW_EVENT_MIGRATION_PAUSED] = {"migration-paused", "Paused the slot migration after %1 of %0 slots.", false},
    [KW_EVENT_MIGRATION_RESUMED] = {"migration-resumed", "Resumed the slot migration.", false},
    [KW_EVENT_MIGRATION_CANCELED] = {"migration-canceled", "Canceled the slot migration after %1 of %0 slots.", false},
    [KW_EVENT_MIGRATION_FINISHED] = {"migration-finished", NULL, false},
    [KW_EVENT_SETTING_CHANGED] = {"setting-changed", NULL, false},
    [KW_EVENT_NODE_SETTING_CHANGED] = {"setting-changed", NULL, false},
    [KW_EVENT_USERS_CHANGED] = {"users-changed", "Updated the ACL users.", false},
    [KW_EVENT_FAMILIES_CHANGED] = {"families-changed", "%a", false},
    [KW_EVENT_PROXY_ADDED] = {"proxy-added", "Proxy %s (version %a) registered.", false},
    [KW_EVENT_PROXY_REMOVED] = {"proxy-removed", "Proxy %s (version %a) stopped, or its registration expired.", false},
    [KW_EVENT_PROXY_RESTARTED] =
        {"proxy-restarted", "Proxy %s was restarted, and runs version %a. Its other process (version %b) is gone.",
         false},
    [KW_EVENT_HOST_DOWN] = {"host-down", "Host %s is down. None of its processes responds.", true},
    [KW_EVENT_HOST_UP] = {"host-up", "Host %s is responding again.", false},
    [KW_EVENT_HOST_DRAINED] = {"host-drained", "Started to drain host %s (cause: %a).", false},
    [KW_EVENT_HOST_RESUMED] = {"host-resumed", "Host %s is back in service.", false},
    [KW_EVENT_META_LEADER_CHANGED] = {"meta-leader-changed", NULL, false},
    [KW_EVENT_META_MEMBERS_CHANGED] = {"meta-members-changed", NULL, false},
    [KW_EVENT_META_UPGRADED] = {"meta-upgraded", "The metadata service now uses format level %0.", false},
    [KW_EVENT_META_RESTORED] = {"meta-restored", "Restored the metadata from a backup (recovery epoch %0).", true},
};

/* Returns true if the event indicates a failure or a risk. */
static bool event_is_warning(const struct kw_event *event) {
    switch (event->type) {
    case KW_EVENT_FAILOVER_STARTED:
    case KW_EVENT_FAILOVER_COMPLETED: return event->numbers[0] != KW_FAILOVER_PLANNED;
    case KW_EVENT_MIGRATION_FINISHED: return event->numbers[1] < event->numbers[0];
    default: return types[event->type].warning;
    }
}

static void expand(struct kw_str *out, const char *message, const struct kw_event *event) {
    for (const char *at = message; *at; at++) {
        if (*at != '%') {
            kw_str_append(out, at, 1);
        } else if (*++at == 'n') {
            kw_str_printf(out, "%u", event->shard);
        } else if (*at >= '0' && *at <= '2') {
            kw_str_printf(out, "%llu", (unsigned long long)event->numbers[*at - '0']);
        } else {
            const struct kw_arg *text = *at == 's' ? &event->subject : *at == 'b' ? &event->before : &event->after;
            kw_str_append(out, text->data, text->len);
            if (text->len == KW_EVENT_TEXT_MAX) kw_str_append_text(out, "...");
        }
    }
}

static const char *failover_message(const struct kw_event *event) {
    bool started = event->type == KW_EVENT_FAILOVER_STARTED;
    switch (event->numbers[0]) {
    case KW_FAILOVER_DEAD:
        return started ? "Primary %s of shard %n is down. Started a failover."
                       : "Promoted %s in shard %n to replace %b, which was down.";
    case KW_FAILOVER_UNRESPONSIVE:
        return started ? "Primary %s of shard %n is unresponsive. Started a failover."
                       : "Promoted %s in shard %n to replace %b, which was unresponsive.";
    case KW_FAILOVER_PLANNED:
        return started ? "Started a planned failover of shard %n, whose primary is %s."
                       : "Promoted %s in shard %n to replace %b in a planned failover.";
    case KW_FAILOVER_FORCED:
        return started ? "Started a forced failover of shard %n, whose primary is %s."
                       : "Promoted %s in shard %n to replace %b in a forced failover.";
    default: return "%s replaced %b as the primary of shard %n. The metadata service did not start this failover.";
    }
}

/* Secrets cannot be stored as settings. A name that a later version treats as secret may be in the history, though. */
static const char *setting_message(const struct kw_event *event) {
    bool existed = event->numbers[0], exists = event->numbers[1];
    if (!exists) return " '%s' is no longer stored.";
    if (kw_secret_name(event->subject.data, event->subject.len)) return " '%s' was changed.";
    return existed ? " '%s' was changed from '%b' to '%a'." : " '%s' was set to '%a'.";
}

/* Turns "1 2 new" into "shards 1, 2 and a new shard". */
static void append_shards(struct kw_str *out, struct kw_arg rest) {
    for (bool first = true; rest.len > 0; first = false) {
        struct kw_arg shard = kw_arg_cut(&rest, ' ');
        bool is_new = kw_arg_equals(shard, "new"), more = rest.len > 0 && !kw_arg_equals(rest, "new");
        if (!first) kw_str_append_text(out, rest.len > 0 ? ", " : " and ");
        if (first && !is_new) kw_str_append_text(out, more ? "shards " : "shard ");
        if (is_new) shard = kw_arg_of("a new shard");
        kw_str_append(out, shard.data, shard.len);
    }
}

static void describe_migration_start(struct kw_str *out, const struct kw_event *event) {
    expand(out, event->numbers[0] == 1 ? "Started to migrate 1 slot from " : "Started to migrate %0 slots from ",
           event);
    append_shards(out, event->before);
    kw_str_append_text(out, " to ");
    append_shards(out, event->after);
    /* Only Keyway 0.2 has stored a reason. */
    if (event->numbers[1] == 1)
        kw_str_append_text(out, " automatically, to co-locate slots that are often used together");
    if (event->numbers[1] == 2)
        kw_str_append_text(out, " automatically, to return slots that are no longer used together");
    kw_str_append_text(out, ".");
}

static void describe_pause(struct kw_str *out, uint64_t duration_ms) {
    kw_str_append_text(out, duration_ms ? "Paused automatic failover for " : "Paused automatic failover indefinitely");
    if (duration_ms) kw_history_text_append_duration(out, duration_ms);
    kw_str_append_text(out, ".");
}

static void describe_flush(struct kw_str *out, struct kw_arg text) {
    struct kw_flush_report report;
    if (kw_flush_report_parse(&report, text)) kw_flush_report_describe(&report, out);
}

static void describe_leader(struct kw_str *out, struct kw_arg term) {
    struct kw_arg id = kw_arg_cut(&term, ' ');
    kw_str_printf(out, "Metadata node %.*s became the leader in term %.*s.", (int)id.len, id.data, (int)term.len,
                  term.data);
}

/* Appends a sentence for each "ID=ADDRESS" of `members` that `others` lacks. */
static void describe_members(struct kw_str *out, const char *verb, struct kw_arg members, struct kw_arg others) {
    while (members.len > 0) {
        struct kw_arg address = kw_arg_cut(&members, ' ');
        bool found = false;
        for (struct kw_arg rest = others; rest.len > 0 && !found;) found = kw_arg_same(kw_arg_cut(&rest, ' '), address);
        if (found) continue;
        struct kw_arg id = kw_arg_cut(&address, '=');
        kw_str_printf(out, "%s%s metadata node %.*s (%.*s).", out->len ? " " : "", verb, (int)id.len, id.data,
                      (int)address.len, address.data);
    }
}

/* Appends a sentence that describes the event. Its texts may contain any bytes. */
static void event_describe(struct kw_str *out, const struct kw_event *event) {
    const char *message = types[event->type].message;
    switch (event->type) {
    case KW_EVENT_FAILOVER_STARTED:
    case KW_EVENT_FAILOVER_COMPLETED: message = failover_message(event); break;
    case KW_EVENT_FAILOVER_PAUSED: describe_pause(out, event->numbers[0]); break;
    case KW_EVENT_FAILOVER_RESUMED:
        message = event->numbers[0] ? "Resumed automatic failover, because the pause expired."
                                    : "Resumed automatic failover.";
        break;
    case KW_EVENT_MIGRATION_STARTED: describe_migration_start(out, event); break;
    case KW_EVENT_MIGRATION_FINISHED:
        expand(out, "The slot migration ended (slots: %1 of %0, keys: %2)", event);
        if (event->after.len > 0) expand(out, ": %a", event);
        message = event->before.len > 0 ? ". Keys were migrated individually, because %b." : ".";
        break;
    case KW_EVENT_SETTING_CHANGED:
    case KW_EVENT_NODE_SETTING_CHANGED:
        kw_str_append_text(out, event->type == KW_EVENT_SETTING_CHANGED ? "Cluster-wide setting" : "Redis setting");
        message = setting_message(event);
        break;
    case KW_EVENT_FLUSH: describe_flush(out, event->after); break;
    case KW_EVENT_META_LEADER_CHANGED: describe_leader(out, event->after); break;
    case KW_EVENT_META_MEMBERS_CHANGED:
        describe_members(out, "Removed", event->before, event->after);
        describe_members(out, "Added", event->after, event->before);
        if (out->len == 0) message = "The members of the metadata service changed.";
        break;
    default: break;
    }
    if (message) expand(out, message, event);
}

/* ---- reading */

/* Clients can put control characters into names and values, and redis-cli would print them. */
static void put_line(struct kw_str *out, const char *name, const struct kw_str *text) {
    struct kw_str shown = {0};
    kw_printable_append(&shown, (struct kw_arg){text->data, text->len});
    kw_api_reply_pair_bulk(out, name, shown.data, shown.len);
    kw_str_deinit(&shown);
}

static void put_event(struct kw_str *out, int resp, const struct kw_event *event) {
    struct kw_str message = {0};
    event_describe(&message, event);
    if (event->count > 1) {
        kw_str_printf(&message, " This happened %llu times in ", (unsigned long long)event->count);
        kw_history_text_append_duration(&message,
                                        event->time_ms > event->first_ms ? event->time_ms - event->first_ms : 0);
        kw_str_append_text(&message, ".");
    }
    kw_str_resp_map(out, resp, 9);
    kw_str_resp_named_int(out, "id", (long long)event->id);
    kw_str_resp_named_int(out, "time_ms", (long long)event->time_ms);
    kw_str_resp_named_text(out, "type", types[event->type].name);
    kw_str_resp_named_text(out, "severity", event_is_warning(event) ? "warning" : "info");
    kw_str_resp_named_int(out, "shard", event->shard);
    kw_api_reply_pair_bulk(out, "subject", event->subject.data, event->subject.len);
    put_line(out, "message", &message);
    kw_str_resp_named_int(out, "count", (long long)event->count);
    kw_str_resp_named_int(out, "first_time_ms", (long long)event->first_ms);
    kw_str_deinit(&message);
}

/* Writes up to `count` events, from this position on. */
static void put_events(struct kw_api_call *call, uint64_t first, uint64_t count) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    uint64_t last = kw_history_last_position(state);
    struct kw_api_list list = {0};
    struct kw_event event;
    for (uint64_t position = first; position <= last && list.count < count; position++) {
        if (!kw_history_get(state, position, &event)) continue;
        put_event(&list.items, call->resp, &event);
        list.count++;
    }
    kw_api_list_write(&list, call->out);
}

void kw_history_commands_write_recent(struct kw_api_call *call, uint64_t count) {
    uint64_t last = kw_history_last_position(kw_api_state(call->api));
    if (count > KW_HISTORY_MAX) count = KW_HISTORY_MAX;
    put_events(call, last > count ? last - count + 1 : 1, count);
}

/* HISTORY [AFTER id] [COUNT n] */
static void handle_history(struct kw_api_call *call) {
    uint64_t after = 0, count = DEFAULT_COUNT;
    bool has_after = false;
    for (size_t i = 0; i < call->arg_count; i += 2) {
        bool is_after = kw_arg_is(&call->args[i], "after");
        if (i + 1 == call->arg_count || (!is_after && !kw_arg_is(&call->args[i], "count"))) {
            kw_api_reply_syntax_error(call);
            return;
        }
        if (!kw_api_args_parse_number(call, i + 1, INT64_MAX, is_after ? &after : &count)) return;
        has_after |= is_after;
    }
    if (has_after) {
        put_events(call, kw_history_position_after(kw_api_state(call->api), after), count);
    } else {
        kw_history_commands_write_recent(call, count);
    }
}

/* ---- events that the proxies report */

/* Frees `value`. */
static void submit_report(struct kw_api_call *call, struct kw_str *value) {
    /* With the version, a concurrent report makes this command run again and find that report's event. */
    uint64_t version = kw_meta_state_version(kw_api_state(call->api), KW_META_CLUSTER, KW_FAILBACK_KEY);
    struct kw_meta_record record = kw_meta_record_set(KW_META_CLUSTER, KW_FAILBACK_KEY, value->data, value->len,
                                                      version ? version : KW_EXPECT_ABSENT);
    kw_api_call_submit(call, &record, kw_api_reply_ok);
    kw_str_deinit(value);
}

/* Returns true if the latest failover of this primary already has its event. Otherwise, sets `*shard`, or 0. */
static bool is_loss_recorded(const struct kw_meta_state *state, struct kw_arg primary, unsigned *shard) {
    uint64_t now_ms = kw_clock_wall_us() / 1000;
    struct kw_event event;
    *shard = 0;
    for (uint64_t at = kw_history_last_position(state); kw_history_get(state, at, &event); at--) {
        if (event.time_ms + SAME_LOSS_MS < now_ms) break;
        if (event.type == KW_EVENT_FAILOVER_COMPLETED && kw_arg_same(event.before, primary)) *shard = event.shard;
        if (!kw_arg_same(event.subject, primary)) continue;
        if (event.type == KW_EVENT_WRITES_LOST) return true;
        if (event.type != KW_EVENT_FAILOVER_STARTED) continue;
        *shard = event.shard;
        break;
    }
    return false;
}

static bool is_address(struct kw_arg text) {
    return text.data && text.len > 0 && text.len <= ADDRESS_MAX && !memchr(text.data, ' ', text.len);
}

/* LOST old-primary new-primary */
static void handle_lost(struct kw_api_call *call) {
    struct kw_arg from = call->args[0], to = call->args[1];
    unsigned shard;
    if (!is_address(from) || !is_address(to)) {
        kw_api_reply_syntax_error(call);
        return;
    }
    if (!kw_api_call_require_leader(call)) return;
    if (is_loss_recorded(kw_api_state(call->api), from, &shard)) {
        kw_str_resp_simple(call->out, "OK");
        return;
    }
    struct kw_str value = {0};
    kw_str_printf(&value, KW_WRITES_LOST_TEXT "%u %.*s %.*s", shard, (int)from.len, from.data, (int)to.len, to.data);
    submit_report(call, &value);
}

static bool is_same_but_for_address(const struct kw_flush_report *a, const struct kw_flush_report *b) {
    if (a->kind != b->kind || a->database != b->database) return false;
    return kw_arg_same(a->user, b->user);
}

/*
 * An application that keeps clearing its cache, perhaps from many hosts, must not push the failovers out of the
 * history. Nor may it hide a mistaken flush, so each combination of user, command and database has its own daily limit.
 */
static bool is_flush_repeated(const struct kw_meta_state *state, const struct kw_flush_report *report) {
    uint64_t now_ms = kw_clock_wall_us() / 1000;
    uint64_t window_ms = report->kind == KW_FLUSH_SCRIPT ? SAME_FLUSH_SCRIPT_MS : SAME_FLUSH_MS;
    uint32_t fingerprint = kw_flush_report_fingerprint(report);
    unsigned recorded = 0;
    struct kw_event event;
    struct kw_flush_report earlier;
    for (uint64_t at = kw_history_last_position(state); kw_history_get(state, at, &event); at--) {
        if (event.time_ms + DAY_MS < now_ms) break;
        if (event.type != KW_EVENT_FLUSH || !kw_flush_report_parse(&earlier, event.after)) continue;
        if (!is_same_but_for_address(&earlier, report)) continue;

        bool is_recent = event.time_ms + window_ms >= now_ms;
        if (is_recent && kw_flush_report_fingerprint(&earlier) == fingerprint) return true;
        if (++recorded == SAME_FLUSHES_PER_DAY) return true;
    }
    return false;
}

/* FLUSHED report */
static void handle_flushed(struct kw_api_call *call) {
    const size_t stored_max = KW_EVENT_TEXT_MAX - strlen(KW_FLUSH_TEXT);
    struct kw_arg text = call->args[0];
    struct kw_flush_report report;
    if (text.len > stored_max) text.len = stored_max;
    if (!text.data || !kw_flush_report_parse(&report, text)) {
        kw_api_reply_syntax_error(call);
        return;
    }
    if (!kw_api_call_require_leader(call)) return;
    if (is_flush_repeated(kw_api_state(call->api), &report)) {
        kw_str_resp_simple(call->out, "OK");
        return;
    }
    struct kw_str value = {0};
    kw_str_append_text(&value, KW_FLUSH_TEXT);
    kw_str_append(&value, text.data, text.len);
    submit_report(call, &value);
}

/* ---- the leader and the members */

/* Frees `value`. If the write fails, the next tick repeats it. */
static void store_if_changed(struct kw_api *api, const char *key, struct kw_str *value) {
    struct kw_pages_table_item item;
    kw_api_lookup(api, KW_META_CLUSTER, key, &item);
    if (!kw_arg_same((struct kw_arg){item.value, item.value_len}, (struct kw_arg){value->data, value->len})) {
        struct kw_meta_record record = kw_meta_record_set(KW_META_CLUSTER, key, value->data, value->len, item.version);
        (void)kw_raft_node_requests_submit(api->raft_node, &record, NULL, NULL);
    }
    kw_str_deinit(value);
}

/* A service that has neither a cluster nor a proxy stays idle. */
static bool is_in_use(const struct kw_api *api) {
    return !kw_meta_state_is_new(kw_api_state(api)) || kw_pages_table_count(kw_api_table(api, KW_META_PROXIES)) > 0;
}

static void record_service(struct kw_api *api) {
    struct kw_raft_node_stats stats;
    struct kw_str leader = {0}, members = {0};
    if (!api->leading || !is_in_use(api)) return;
    kw_raft_node_stats(api->raft_node, &stats);
    kw_str_printf(&leader, "%llu %llu", (unsigned long long)stats.id, (unsigned long long)stats.term);
    store_if_changed(api, KW_META_LEADER_KEY, &leader);
    for (unsigned i = 0; i < stats.member_count; i++) {
        const struct kw_raft_peer *peer = &stats.members[i].peer;
        if (!stats.members[i].voter) continue;
        kw_str_printf(&members, "%s%llu=%s", members.len ? " " : "", (unsigned long long)peer->id,
                      kw_api_address_format(peer->address.host, peer->address.port).text);
    }
    if (members.len > 0) store_if_changed(api, KW_META_MEMBERS_KEY, &members);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|history", -2, KW_API_READ, 0, handle_history, 0, "[AFTER <id>] [COUNT <n>]", "Return the latest events, such as failovers, slot migrations and setting changes."},
    {"keyway|flushed", 3, KW_API_WRITE, KW_API_RERUN, handle_flushed, 0, "<report>", "Record who has sent FLUSHALL or FLUSHDB. The proxies send it."},
    {"keyway|lost", 4, KW_API_WRITE, KW_API_RERUN, handle_lost, 0, "<old-primary> <new-primary>", "Record that a failover has lost acknowledged writes. The proxies send it."},
};
/* clang-format on */
const struct kw_api_feature kw_history_feature = {
    commands, KW_ARRAY_LEN(commands), 0, {[KW_API_ON_LEADERSHIP] = record_service, [KW_API_ON_TICK] = record_service}};

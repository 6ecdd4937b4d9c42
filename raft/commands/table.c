/*
 * The table of commands, sorted by name: arity, what the command needs of the
 * replica, its handler, and its line of KEYWAY HELP. Lookup, COMMAND, HELP and
 * the fuzz dictionary follow from it.
 */
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/base.h"
#include "raft/admin/status.h"
#include "raft/api/api_internal.h"
#include "raft/commands/health.h"
#include "raft/state/hash.h"

enum { NAME_MAX_LEN = 64, WORDS_MAX = 3, TAIL_MAX = 128 };

#define LOCAL KW_API_LOCAL
#define READ  KW_API_READ
#define WRITE KW_API_WRITE
#define GROUP KW_API_GROUP
#define OPEN  KW_API_NO_AUTH
#define IDLE  KW_API_IDLE

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"auth", -2, LOCAL, OPEN | IDLE, kw_api_auth, NULL, NULL},
    {"client", -2, GROUP, 0, NULL, NULL, NULL},
    {"client|getname", 2, LOCAL, 0, kw_api_client_getname, NULL, NULL},
    {"client|id", 2, LOCAL, 0, kw_api_client_id, NULL, NULL},
    {"client|info", 2, LOCAL, 0, kw_api_client_info, NULL, NULL},
    {"client|list", -2, LOCAL, 0, kw_api_client_list, NULL, NULL},
    {"client|no-evict", 3, LOCAL, 0, kw_api_client_no_evict, NULL, NULL},
    {"client|no-touch", 3, LOCAL, 0, kw_api_client_no_touch, NULL, NULL},
    {"client|setinfo", 4, LOCAL, 0, kw_api_client_setinfo, NULL, NULL},
    {"client|setname", 3, LOCAL, 0, kw_api_client_setname, NULL, NULL},
    {"command", -1, LOCAL, 0, kw_api_command, NULL, NULL},
    {"command|count", 2, LOCAL, 0, kw_api_command_count, NULL, NULL},
    {"command|docs", -2, LOCAL, 0, kw_api_command_docs, NULL, NULL},
    {"command|info", -2, LOCAL, 0, kw_api_command_info, NULL, NULL},
    {"command|list", -2, LOCAL, 0, kw_api_command_list, NULL, NULL},
    {"config", -2, GROUP, 0, NULL, NULL, NULL},
    {"config|get", -3, LOCAL, 0, kw_api_config_get, NULL, NULL},
    {"config|resetstat", 2, LOCAL, 0, kw_api_config_resetstat, NULL, NULL},
    {"config|rewrite", 2, LOCAL, 0, kw_api_config_rewrite, NULL, NULL},
    {"config|set", -4, LOCAL, 0, kw_api_config_set, NULL, NULL},
    {"echo", 2, LOCAL, 0, kw_api_echo, NULL, NULL},
    {"hello", -1, LOCAL, OPEN | IDLE, kw_api_hello, NULL, NULL},
    {"info", -1, LOCAL, 0, kw_api_info, NULL, NULL},
    {"keyway", -2, GROUP, 0, NULL, NULL, NULL},
    {"keyway|access", 5, WRITE, KW_API_NO_ID, kw_api_access, "<id> <count> <text>", "Report that Redis nodes reject a metadata node or deny it commands."},
    {"keyway|attach", -3, WRITE, 0, kw_api_attach, "<text of CLUSTER NODES> [REPLACE]", "Attach an existing Redis Cluster. REPLACE replaces a different cluster that is already attached."},
    {"keyway|backup", 2, READ, KW_API_INSIST, kw_api_backup, "", "Return a backup of all metadata, for use with RESTORE."},
    {"keyway|cancel", 3, WRITE, 0, kw_api_cancel, "move", "Cancel the slot migration. Partially migrated slots are completed first."},
    {"keyway|check", 4, LOCAL, 0, kw_api_check, "<host> <port>", "Check whether this metadata node can log in to a Redis node and run the commands that it needs."},
    {"keyway|config", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|config|del", -4, WRITE, 0, kw_api_table_config_del, "<key> [<key> ...]", "Delete cluster-wide settings."},
    {"keyway|config|get", -4, READ, 0, kw_api_table_config_get, "<pattern> [<pattern> ...]", "Return cluster-wide settings and the proxies that have applied them."},
    {"keyway|config|set", -5, WRITE, 0, kw_api_table_config_set, "<key> <value>", "Change a setting on all proxies. Send this command to a proxy, which validates the value."},
    {"keyway|count", 3, READ, 0, kw_api_count, "<table>", "Return the number of records in a table."},
    {"keyway|delete", -4, WRITE, 0, kw_api_delete, "<table> <key> [EXPECT <version>]", "Delete a record."},
    {"keyway|detach", -2, WRITE, 0, kw_api_detach, "[REPORT]", "Detach the cluster from the metadata service. REPORT returns the nodes whose settings could not be restored."},
    {"keyway|events", 2, LOCAL, 0, kw_api_events, "", "Subscribe to lock events. Requires a tagged RESP3 connection."},
    {"keyway|failover", -3, WRITE, KW_API_NO_ID, kw_api_failover, "<node of the shard> [TO <replica>] [FORCE]", "Promote a replica to primary. FORCE proceeds even if the primary is unreachable, which can lose writes."},
    {"keyway|family", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|family|agreed", 4, READ, KW_API_INSIST, kw_api_family_agreed, "<version>", "Return the proxies that have not yet acknowledged a key family change."},
    {"keyway|family|counts", -4, WRITE, KW_API_NO_ID, kw_api_family_counts, "<id> [<worker> [<word> ...]]", "Store a proxy worker's key family counters, or return the counters of the other proxies."},
    {"keyway|family|state", 4, READ, KW_API_INSIST, kw_api_family_state, "<id>", "Return the active key families and any change in progress. Used by proxies."},
    {"keyway|get", 4, READ, 0, kw_api_get, "<table> <key>", "Return a record's value."},
    {"keyway|group", -6, WRITE, 0, kw_api_group, "<words> <PUT or DELETE ...> [<words> <PUT or DELETE ...> ...]", "Apply several writes atomically."},
    {"keyway|help", 2, LOCAL, 0, kw_api_help, "", "Print this help."},
    {"keyway|holders", 4, READ, KW_API_INSIST | KW_API_LOCKS, kw_api_lock_holders, "<name> <token>", "Return the fencing tokens of a lock's holders, or nil if the token is not among them. Used by proxies."},
    {"keyway|initialized", 2, LOCAL, 0, kw_api_initialized, "", "Return OK if a cluster was ever attached or a backup was restored. Used by proxies."},
    {"keyway|map", 2, READ, 0, kw_api_map, "", "Return the slot map in binary form."},
    {"keyway|meta", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|meta|add", 5, WRITE, KW_API_NO_ID, kw_api_meta_add, "<id> <host:port[:raftport]>", "Add a metadata node that was started with 'join yes'."},
    {"keyway|meta|list", 3, READ, 0, kw_api_meta_list, "", "List the metadata nodes."},
    {"keyway|meta|remove", 4, WRITE, KW_API_NO_ID, kw_api_meta_remove, "<id>", "Remove a metadata node. Its ID cannot be reused."},
    {"keyway|meta|transfer", -3, WRITE, KW_API_NO_ID, kw_api_meta_transfer, "[<id>]", "Transfer leadership to another metadata node."},
    {"keyway|nodeconfig", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|nodeconfig|del", -4, WRITE, 0, kw_api_node_config_del, "<name> [<name> ...]", "Forget stored Redis settings. The nodes keep their current values."},
    {"keyway|nodeconfig|list", 3, READ, 0, kw_api_node_config_list, "", "Return the Redis settings that are reapplied to nodes that restart or join."},
    {"keyway|nodeconfig|set", -5, WRITE, 0, kw_api_node_config_set, "<name> <value> [<name> <value> ...]", "Store Redis settings that a proxy has applied to the nodes. Used by proxies."},
    {"keyway|nodes", 2, READ, 0, kw_api_nodes, "", "List the Redis nodes with their roles, replication offsets and lag."},
    {"keyway|ops", -2, READ, 0, kw_api_ops, "[ENDED]", "List the running operations. ENDED returns the result of the last slot migration instead."},
    {"keyway|overview", 2, LOCAL, 0, kw_api_overview, "", "Return this node's data for the status page: STATUS, OPS, PROXIES and the locks with the most waiters."},
    {"keyway|pace", 5, WRITE, KW_API_NO_ID, kw_api_pace, "<p99-us> <quiet-us> <waiting-percent>", "Report a proxy's current and baseline p99 latency and its client wait time, so that the leader can throttle a slot migration."},
    {"keyway|pause", 3, WRITE, 0, kw_api_halt, "move", "Pause the slot migration until KEYWAY RESUME."},
    {"keyway|problems", 2, READ, 0, kw_api_problems, "", "List the maintenance steps that Redis nodes keep rejecting. Only the leader knows them."},
    {"keyway|proxies", 2, READ, 0, kw_api_proxies, "", "List the registered proxies."},
    {"keyway|proxy", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|proxy|agrees", 5, WRITE, KW_API_NO_ID, kw_api_proxy_agrees, "<id> <version>", "Report that a proxy has acknowledged a key family change."},
    {"keyway|proxy|fenced", 5, WRITE, KW_API_NO_ID, kw_api_proxy_fenced, "<id> <version>", "Report that a proxy has stopped sending commands to the primary that a failover is replacing."},
    {"keyway|proxy|flushed", 5, WRITE, KW_API_NO_ID, kw_api_proxy_flushed, "<id> <version>", "Report that a proxy has flushed its script cache."},
    {"keyway|proxy|register", -8, WRITE, 0, kw_api_proxy_register, "<id> <address> <version> <workers> <map_version> [<settings>]", "Register a proxy or renew its registration."},
    {"keyway|proxy|remove", 4, WRITE, 0, kw_api_proxy_remove, "<id>", "Remove a proxy's registration."},
    {"keyway|proxy|report", 5, LOCAL, 0, kw_api_proxy_report, "<id> <bytes>", "Submit a proxy's traffic, slow commands and hot keys for the status page."},
    {"keyway|proxy|reports", 3, LOCAL, 0, kw_api_proxy_reports, "", "Return the latest report from each proxy and request new reports."},
    {"keyway|put", -5, WRITE, 0, kw_api_put, "<table> <key> <value> [EXPECT (<version>|ABSENT)]", "Write a record and return its version."},
    {"keyway|rebalance", -2, WRITE, 0, kw_api_rebalance, "[WITHOUT <node> ...] [WEIGHT <node> <weight> ...] [LARGE] [DRYRUN]", "Distribute the slots across the shards by weight (default: 1). WITHOUT drains a shard. LARGE includes slots whose migration can block a node. DRYRUN only returns the plan."},
    {"keyway|recipe", -4, WRITE, 0, kw_api_recipe, "[USER <name>] <database> <command>", "Run a lock library's command on keys under the lock prefix. Used by proxies."},
    {"keyway|reshard", -7, WRITE, 0, kw_api_reshard, "(<number> | SLOTS <ranges>) FROM <node> TO <node> [SLOTS <ranges> FROM <node> TO <node> ...] [LARGE] [DRYRUN]", "Migrate a number of slots, or ranges such as 0-99,200, from one shard to another. DRYRUN only returns the plan."},
    {"keyway|restore", 3, WRITE, 0, kw_api_restore, "<bytes>", "Restore a backup into a new, empty metadata service."},
    {"keyway|resume", 3, WRITE, 0, kw_api_go_on, "move", "Resume a paused slot migration."},
    {"keyway|scan", -4, READ, 0, kw_api_scan, "<table> <cursor> [COUNT <n>]", "Iterate over a table, returning the key, value and version of each record."},
    {"keyway|scripts", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|scripts|flush", 3, WRITE, KW_API_NO_ID, kw_api_scripts_flush, "", "Delete all cached scripts from the metadata service and every proxy."},
    {"keyway|scripts|get", 4, WRITE, KW_API_NO_ID, kw_api_scripts_get, "<sha1>", "Return the source of a script."},
    {"keyway|scripts|used", -4, WRITE, KW_API_NO_ID, kw_api_scripts_used, "<sha1> [<sha1> ...]", "Mark scripts as in use, and return those whose source is not stored."},
    {"keyway|shards", 2, READ, 0, kw_api_shards, "", "List the shards and their slots."},
    {"keyway|slots", 2, READ, 0, kw_api_slots, "", "Return the slot map in the format of CLUSTER SLOTS."},
    {"keyway|status", 2, READ, 0, kw_api_status, "", "Return this node's role, the members of the service, cluster totals and warnings."},
    {"keyway|tagged", 3, LOCAL, IDLE, kw_api_tagged, "<name>", "Switch to tagged mode: each request starts with a number, and replies carry that number and can arrive out of order."},
    {"keyway|together", 4, WRITE, KW_API_NO_ID, kw_api_together, "<slot> <anchor>", "Report that two slots are often used together, so that the leader can migrate the first to the anchor's shard."},
    {"keyway|version", 4, READ, 0, kw_api_version, "<table> <key>", "Return a record's version, or 0 if the record does not exist."},
    {"keyway|vote", 4, WRITE, KW_API_NO_ID, kw_api_vote, "<id> <text>", "Report the Redis nodes that a metadata node cannot reach."},
    {"keyway|watch", -2, LOCAL, IDLE, kw_api_watch, "[VERSION <version>]", "Subscribe to the slot map. It is pushed now and after every change."},
    {"lock", -2, GROUP, 0, NULL, NULL, NULL},
    {"lock|acquire", -5, WRITE, KW_API_NO_ID, kw_api_lock_acquire, "<name> [<name> ...] OWNER <owner> PX <ms> [WAIT <ms>] [SHARED | LIMIT <n>] [SESSION <id>] [REQ <id>] [KEEPALIVE CONNECTION]", "Acquire one or more locks atomically. Return the fencing token, or nil if another owner holds a lock. KEEPALIVE requires a proxy."},
    {"lock|cancel", -5, WRITE, KW_API_NO_ID, kw_api_lock_cancel, "<name> [<name> ...] OWNER <owner>", "Cancel an owner's pending request for a lock."},
    {"lock|check", 5, WRITE, KW_API_NO_ID, kw_api_lock_check, "<name> OWNER <owner>", "Return the owner's fencing token, or nil if the owner does not hold the lock."},
    {"lock|force", -3, WRITE, KW_API_NO_ID, kw_api_lock_force, "<name> [<name> ...]", "Release a lock regardless of its owners. Return the number of holders removed."},
    {"lock|help", 2, LOCAL, 0, kw_api_help, "", "Print this help."},
    {"lock|info", 3, READ, KW_API_INSIST | KW_API_LOCKS, kw_api_lock_info, "<name>", "Return the holders and waiters of a lock."},
    {"lock|list", -2, READ, KW_API_INSIST | KW_API_LOCKS, kw_api_lock_list, "[<cursor> [COUNT <n>]]", "Iterate over the locks, returning the name, kind, holders and waiters of each."},
    {"lock|release", -5, WRITE, KW_API_NO_ID, kw_api_lock_release, "<name> [<name> ...] OWNER <owner> [ALL] [REQ <id>]", "Release a lock. Return 1, or 0 if the owner did not hold it."},
    {"lock|renew", -5, WRITE, KW_API_NO_ID, kw_api_lock_renew, "<name> [<name> ...] OWNER <owner> PX <ms>", "Reset a lock's lease to the given duration. Return 1, or 0 if the owner no longer holds the lock."},
    {"ping", -1, LOCAL, 0, kw_api_ping, NULL, NULL},
    {"quit", -1, LOCAL, OPEN | IDLE, kw_api_quit, NULL, NULL},
    {"reset", 1, LOCAL, OPEN | IDLE, kw_api_reset, NULL, NULL},
    {"select", 2, LOCAL, 0, kw_api_select, NULL, NULL},
    {"session", -2, GROUP, 0, NULL, NULL, NULL},
    {"session|close", 3, WRITE, KW_API_NO_ID, kw_api_session_close, "<id>", "Close a session and release its locks. Return 1, or 0 if the session does not exist."},
    {"session|help", 2, LOCAL, 0, kw_api_help, "", "Print this help."},
    {"session|keep", -3, WRITE, KW_API_NO_ID, kw_api_session_keep, "<id> [PX <ms>]", "Renew a session and all its locks. Return 1, or 0 if the session has expired."},
    {"session|list", -2, READ, KW_API_INSIST | KW_API_LOCKS, kw_api_session_list, "[<cursor> [COUNT <n>]]", "Iterate over the sessions, returning the ID, lease in milliseconds and lock count of each."},
    {"session|open", -4, WRITE, KW_API_NO_ID, kw_api_session_open, "PX <ms> [REQ <id>]", "Open a session, which shares one lease among many locks. Return its ID."},
    {"shutdown", -1, LOCAL, IDLE, kw_api_shutdown, NULL, NULL},
};
/* clang-format on */

const struct kw_api_row *kw_api_rows(size_t *count) {
    *count = KW_ARRAY_LEN(rows);
    return rows;
}

/* ---- looking up */

/* Compares a row's name with words joined by |. */
static int order(const char *name, const struct kw_arg *words, size_t count) {
    const char *at = name;
    for (size_t w = 0; w < count; w++) {
        for (size_t i = 0; i < words[w].len; i++) {
            int c = (unsigned char)words[w].data[i];
            if (c >= 'A' && c <= 'Z') c += 'a' - 'A';
            /* A | within a word must not count as a separator: no name contains 0x7f. */
            if (c == '|' || c == '\0') c = 0x7f;
            if ((unsigned char)*at != c) return (unsigned char)*at - c;
            at++;
        }
        if (w + 1 < count) {
            if (*at != '|') return (unsigned char)*at - '|';
            at++;
        }
    }
    return (unsigned char)*at;
}

static const struct kw_api_row *find_exactly(const struct kw_arg *words, size_t count) {
    size_t low = 0, high = KW_ARRAY_LEN(rows);
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        int cmp = order(rows[middle].name, words, count);
        if (cmp == 0) return &rows[middle];
        if (cmp < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return NULL;
}

const struct kw_api_row *kw_api_find(const struct kw_arg *words, size_t count) {
    const struct kw_api_row *found = NULL;
    for (size_t n = 1; n <= count && n <= WORDS_MAX; n++) {
        const struct kw_api_row *row = find_exactly(words, n);
        if (!row) break;
        found = row;
        if (row->kind != GROUP && row->run != kw_api_command) break;
    }
    return found;
}

static size_t words_of(const struct kw_api_row *row) {
    size_t words = 1;
    for (const char *c = row->name; *c; c++) words += *c == '|';
    return words;
}

/* ---- refusals, in Redis's words */

static void say_unknown(struct kw_api_call *call) {
    char tail[TAIL_MAX + 32] = "";
    size_t at = 0;
    for (size_t i = 1; i < call->argc && at < TAIL_MAX; i++) {
        size_t room = TAIL_MAX - at;
        size_t len = call->argv[i].len < room ? call->argv[i].len : room;
        at += (size_t)snprintf(tail + at, sizeof(tail) - at, "'%.*s' ", (int)len, call->argv[i].data);
    }
    kw_str_resp_error(call->out, "ERR unknown command '%.*s', with args beginning with: %s",
                      kw_api_shown(&call->argv[0]), call->argv[0].data, tail);
}

static void say_unknown_sub(struct kw_api_call *call, const struct kw_api_row *group) {
    const struct kw_arg *word = &call->argv[words_of(group)];
    char name[NAME_MAX_LEN];
    size_t len = strcspn(group->name, "|");
    for (size_t i = 0; i < len; i++) {
        char c = group->name[i];
        name[i] = (char)(c >= 'a' && c <= 'z' ? c - 'a' + 'A' : c);
    }
    kw_str_resp_error(call->out, "ERR unknown subcommand '%.*s'. Try %.*s HELP.", kw_api_shown(word), word->data,
                      (int)len, name);
}

static bool arity_holds(const struct kw_api_row *row, size_t argc) {
    return row->arity >= 0 ? argc == (size_t)row->arity : argc >= (size_t)-row->arity;
}

/* ---- running */

/* KEYWAY LINEAR <read...> and KEYWAY ID <hex> <write...>: removes LINEAR, or ID with its argument. False after an error
 * was written. */
static bool take_prefix(struct kw_api_call *call, bool *insist) {
    if (call->argc < 2 || !kw_arg_is(&call->argv[0], "keyway")) return true;
    size_t skip = 0;
    if (kw_arg_is(&call->argv[1], "linear")) {
        skip = 1;
        *insist = true;
    } else if (kw_arg_is(&call->argv[1], "id")) {
        skip = 2;
        call->has_id = call->argc > 2 && kw_api_hex_id(&call->argv[2], call->request_id);
    }
    if (skip == 0) return true;
    if (call->argc < skip + 2) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'keyway|%s' command",
                          skip == 1 ? "linear" : "id");
        return false;
    }
    if (skip == 2 && !call->has_id) {
        kw_str_resp_error(call->out, "ERR the request ID must be 32 hex digits and must not be all zeros");
        return false;
    }
    /* The prefix has been read: KEYWAY moves up to the words behind it. */
    struct kw_arg *words = (struct kw_arg *)call->argv;
    words[skip] = words[0];
    call->argv += skip;
    call->argc -= skip;
    return true;
}

/* Removes the prefix KEYWAY AS <user>, which a proxy adds for users that are not administrators. */
static void take_user(struct kw_api_call *call) {
    if (call->argc < 4 || !kw_arg_is(&call->argv[0], "keyway") || !kw_arg_is(&call->argv[1], "as")) return;
    /* The top bit keeps the value apart from 0 and KW_LOCK_ADMIN. */
    call->user = kw_hash64(call->argv[2].data, call->argv[2].len, 0) | UINT64_C(1) << 63;
    call->argv += 3;
    call->argc -= 3;
}

bool kw_api_resolve(struct kw_api_call *call, bool *insist) {
    *insist = false;
    take_user(call);
    if (!take_prefix(call, insist)) return false;
    const struct kw_api_row *row = kw_api_find(call->argv, call->argc);
    if (!row) {
        say_unknown(call);
        return false;
    }
    size_t words = words_of(row);
    bool unknown_sub = call->argc > words && (row->kind == GROUP || row->run == kw_api_command);
    if (unknown_sub) {
        say_unknown_sub(call, row);
        return false;
    }
    if (!arity_holds(row, call->argc) || row->kind == GROUP) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for '%s' command", row->name);
        return false;
    }
    if (*insist && row->kind != READ) {
        kw_str_resp_error(call->out, "ERR KEYWAY LINEAR requires a read command, and '%s' is not one", row->name);
        return false;
    }
    if (call->has_id && (row->kind != WRITE || (row->flags & KW_API_NO_ID))) {
        kw_str_resp_error(call->out, "ERR '%s' does not accept a request ID", row->name);
        return false;
    }
    call->row = row;
    call->args = call->argv + words;
    call->arg_count = call->argc - words;
    return true;
}

static void run_row(struct kw_api_call *call, bool insist) {
    if (call->row->kind == READ) {
        kw_api_call_read(call, insist);
    } else {
        call->row->run(call);
    }
}

/* What a tagged connection has beside others. False after an error was written. */
static bool fit_tagged(struct kw_api_call *call) {
    if (call->row->flags & IDLE) {
        kw_str_resp_error(call->out, "ERR '%s' is not allowed on a tagged connection", call->row->name);
        return false;
    }
    if (call->row->kind == WRITE && !call->has_id && !(call->row->flags & KW_API_NO_ID)) {
        call->has_id = true;
        kw_api_tag_id(call->request_id, call->session);
    }
    return true;
}

bool kw_api_run(struct kw_api_session *session, const struct kw_arg *argv, size_t argc) {
    struct kw_api *api = session->api;
    if (session->tagged) {
        if (!kw_api_tag_take(session, argv, argc)) return true;
        argv++;
        argc--;
    }
    struct kw_str out = api->scratch;
    api->scratch = (struct kw_str){0};
    kw_str_clear(&out);
    struct kw_api_call call = {
        .api = api, .session = session, .argv = argv, .argc = argc, .resp = session->resp, .out = &out};
    bool insist = false, waits = false;
    bool known = kw_api_resolve(&call, &insist) && (!session->tagged || fit_tagged(&call));
    if (!session->authenticated && !(known && (call.row->flags & OPEN))) {
        /* Clients that are not authenticated do not learn which commands exist. */
        kw_str_clear(&out);
        kw_str_resp_error(&out, "NOAUTH Authentication required.");
    } else if (!api->raft_node) {
        kw_str_clear(&out);
        kw_str_resp_error(&out, "LOADING keyway-meta is starting or stopping");
    } else if (known) {
        waits = (call.row->flags & IDLE) && session->head;
        if (!waits) {
            session->last = call.row;
            run_row(&call, insist);
        }
    }
    if (!waits) {
        api->commands++;
        if (!call.pending && out.len && !session->closing) kw_api_reply(session, &out);
    }
    if (out.cap > KW_API_READ_SIZE) kw_str_deinit(&out);
    kw_str_deinit(&api->scratch);
    api->scratch = out;
    return !waits;
}

/* ---- COMMAND, HELP */

static const char *flag_of(const struct kw_api_row *row) {
    return row->kind == WRITE ? "write" : row->kind == READ ? "readonly" : "fast";
}

static bool is_top(const struct kw_api_row *row) {
    return strchr(row->name, '|') == NULL;
}

static void describe(struct kw_str *out, int resp, const struct kw_api_row *row) {
    kw_str_resp_array(out, 10);
    kw_str_resp_text(out, row->name);
    kw_str_resp_int(out, row->arity);
    kw_str_resp_set(out, resp, 1);
    kw_str_resp_simple(out, flag_of(row));
    for (int i = 0; i < 3; i++) kw_str_resp_int(out, 0); /* no keys */
    kw_str_resp_set(out, resp, 0);                       /* ACL categories */
    for (int i = 0; i < 3; i++) kw_str_resp_array(out, 0);
}

static size_t top_count(void) {
    size_t count = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) count += is_top(&rows[i]);
    return count;
}

void kw_api_command(struct kw_api_call *call) {
    kw_str_resp_array(call->out, top_count());
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (is_top(&rows[i])) describe(call->out, call->resp, &rows[i]);
    }
}

void kw_api_command_count(struct kw_api_call *call) {
    kw_str_resp_int(call->out, (long long)top_count());
}

/* Nothing to tell that COMMAND does not: clients take an empty map for "no documentation". */
void kw_api_command_docs(struct kw_api_call *call) {
    kw_str_resp_map(call->out, call->resp, 0);
}

void kw_api_command_info(struct kw_api_call *call) {
    if (call->arg_count == 0) {
        kw_api_command(call);
        return;
    }
    kw_str_resp_array(call->out, call->arg_count);
    for (size_t i = 0; i < call->arg_count; i++) {
        const struct kw_api_row *row = find_exactly(&call->args[i], 1);
        if (row) {
            describe(call->out, call->resp, row);
        } else {
            kw_str_resp_null_array(call->out, call->resp);
        }
    }
}

void kw_api_command_list(struct kw_api_call *call) {
    kw_str_resp_array(call->out, top_count());
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (is_top(&rows[i])) kw_str_resp_text(call->out, rows[i].name);
    }
}

static void help_words(struct kw_str *line, const struct kw_api_row *row) {
    for (const char *c = strchr(row->name, '|') + 1; *c; c++) {
        char upper = (char)(*c >= 'a' && *c <= 'z' ? *c - 'a' + 'A' : *c == '|' ? ' ' : *c);
        kw_str_append(line, &upper, 1);
    }
    if (row->args[0]) kw_str_printf(line, " %s", row->args);
}

static bool in_help(const struct kw_api_row *row, const char *of) {
    size_t group = strcspn(of, "|") + 1;
    return row->help && strncmp(row->name, of, group) == 0;
}

/* Of the commands that begin with the same word. */
void kw_api_help(struct kw_api_call *call) {
    static const char *const prefixes[] = {
        "ID <32 hex digits> <write ...>",
        "    Run a write at most once. A retry with the same ID returns the original reply.",
        "LINEAR <read ...>",
        "    Run a linearizable read. Only the leader accepts it.",
    };
    const char *of = call->row->name;
    bool keyway = strncmp(of, "keyway|", 7) == 0;
    size_t shown = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) shown += in_help(&rows[i], of);
    struct kw_str line = {0};
    for (const char *c = of; *c != '|'; c++) kw_str_printf(&line, "%c", *c - 'a' + 'A');
    kw_str_append_text(&line, " <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    kw_str_resp_array(call->out, 1 + (keyway ? KW_ARRAY_LEN(prefixes) : 0) + shown * 2);
    kw_str_resp_simple(call->out, line.data);
    for (size_t i = 0; keyway && i < KW_ARRAY_LEN(prefixes); i++) kw_str_resp_simple(call->out, prefixes[i]);
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (!in_help(&rows[i], of)) continue;
        kw_str_clear(&line);
        help_words(&line, &rows[i]);
        kw_str_resp_simple(call->out, line.data);
        kw_str_clear(&line);
        kw_str_printf(&line, "    %s", rows[i].help);
        kw_str_resp_simple(call->out, line.data);
    }
    kw_str_deinit(&line);
}

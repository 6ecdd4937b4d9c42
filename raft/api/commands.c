/*
 * The table of commands, sorted by name: arity, what the command needs of the
 * replica, its handler, and its line of KEYWAY HELP. Lookup, COMMAND, HELP and
 * the fuzz dictionary follow from it.
 */
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/base.h"
#include "raft/api/api_internal.h"
#include "raft/api/status/status.h"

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
    {"keyway|attach", -3, WRITE, 0, kw_api_attach, "<text of CLUSTER NODES> [REPLACE]", "Adopt an existing cluster; REPLACE also where another one is attached."},
    {"keyway|backup", 2, READ, KW_API_INSIST, kw_api_backup, "", "Return everything as bytes for RESTORE."},
    {"keyway|cancel", 3, WRITE, 0, kw_api_cancel, "move", "Move no more slots; those that are half moved are finished."},
    {"keyway|config", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|config|del", -4, WRITE, 0, kw_api_table_config_del, "<key> [<key> ...]", "Remove settings of the whole."},
    {"keyway|config|get", -4, READ, 0, kw_api_table_config_get, "<pattern> [<pattern> ...]", "Return settings of the whole, and which proxies have them."},
    {"keyway|config|set", -5, WRITE, 0, kw_api_table_config_set, "<key> <value>", "Set a setting of every proxy; said to a proxy, which checks it."},
    {"keyway|count", 3, READ, 0, kw_api_count, "<table>", "Return the number of records in a table."},
    {"keyway|delete", -4, WRITE, 0, kw_api_delete, "<table> <key> [EXPECT <version>]", "Remove a record."},
    {"keyway|detach", 2, WRITE, 0, kw_api_detach, "", "Forget the cluster that is attached."},
    {"keyway|events", 2, LOCAL, 0, kw_api_events, "", "Push what becomes of locks; on a tagged connection."},
    {"keyway|failover", -3, WRITE, KW_API_NO_ID, kw_api_failover, "<node of the shard> [TO <replica>] [FORCE]", "Give a shard another primary; FORCE also where the present one does not answer."},
    {"keyway|family", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|family|agreed", 4, READ, KW_API_INSIST, kw_api_family_agreed, "<version>", "Return the proxies that do not go along with a change of families yet."},
    {"keyway|family|counts", -4, WRITE, KW_API_NO_ID, kw_api_family_counts, "<id> [<worker> [<word> ...]]", "Keep what a worker of a proxy has counted about families, or return that of the other proxies."},
    {"keyway|family|state", 4, READ, KW_API_INSIST, kw_api_family_state, "<id>", "Return the families in force and the change that is under way, to a proxy."},
    {"keyway|get", 4, READ, 0, kw_api_get, "<table> <key>", "Return a record's value."},
    {"keyway|group", -6, WRITE, 0, kw_api_group, "<words> <PUT or DELETE ...> [<words> <PUT or DELETE ...> ...]", "Do all of these writes, or none."},
    {"keyway|help", 2, LOCAL, 0, kw_api_help, "", "Print this help."},
    {"keyway|map", 2, READ, 0, kw_api_map, "", "Return the cluster map as bytes."},
    {"keyway|meta", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|meta|add", 5, WRITE, KW_API_NO_ID, kw_api_meta_add, "<id> <host:port[:raftport]>", "Add a metadata node that was started with `join yes`."},
    {"keyway|meta|list", 3, READ, 0, kw_api_meta_list, "", "Return the metadata nodes."},
    {"keyway|meta|remove", 4, WRITE, KW_API_NO_ID, kw_api_meta_remove, "<id>", "Remove a metadata node; its id never comes back."},
    {"keyway|meta|transfer", -3, WRITE, KW_API_NO_ID, kw_api_meta_transfer, "[<id>]", "Hand the leadership to another metadata node."},
    {"keyway|nodes", 2, READ, 0, kw_api_nodes, "", "Return the Redis nodes with role, offset and lag."},
    {"keyway|ops", -2, READ, 0, kw_api_ops, "[ENDED]", "Return the operations that are running. ENDED: how the last slots moved."},
    {"keyway|overview", 2, LOCAL, 0, kw_api_overview, "", "Return what a status page shows: STATUS, OPS, PROXIES and the locks with most waiters, as this node has them."},
    {"keyway|pace", 5, WRITE, KW_API_NO_ID, kw_api_pace, "<p99-us> <quiet-us> <waiting-percent>", "Say what the p99 of a proxy is while slots move, what it was before, and how much its clients wait: slots may move more slowly."},
    {"keyway|pause", 3, WRITE, 0, kw_api_halt, "move", "Move no further slots until KEYWAY RESUME."},
    {"keyway|proxies", 2, READ, 0, kw_api_proxies, "", "Return the proxies that are registered."},
    {"keyway|proxy", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|proxy|agrees", 5, WRITE, KW_API_NO_ID, kw_api_proxy_agrees, "<id> <version>", "Say that a proxy goes along with a change of families."},
    {"keyway|proxy|fenced", 5, WRITE, KW_API_NO_ID, kw_api_proxy_fenced, "<id> <version>", "Say that a proxy sends nothing more to the primary that a failover replaces."},
    {"keyway|proxy|flushed", 5, WRITE, KW_API_NO_ID, kw_api_proxy_flushed, "<id> <version>", "Say that a proxy has forgotten its scripts."},
    {"keyway|proxy|register", -8, WRITE, 0, kw_api_proxy_register, "<id> <address> <version> <workers> <map_version> [<settings>]", "Register a proxy, and show that it lives."},
    {"keyway|proxy|remove", 4, WRITE, 0, kw_api_proxy_remove, "<id>", "Remove a proxy."},
    {"keyway|proxy|report", 5, LOCAL, 0, kw_api_proxy_report, "<id> <bytes>", "Hand in a proxy's traffic, slow commands and hot keys, for the status page."},
    {"keyway|proxy|reports", 3, LOCAL, 0, kw_api_proxy_reports, "", "Return the last report of each proxy, and ask for new ones."},
    {"keyway|put", -5, WRITE, 0, kw_api_put, "<table> <key> <value> [EXPECT (<version>|ABSENT)]", "Write a record; return its version."},
    {"keyway|rebalance", -2, WRITE, 0, kw_api_rebalance, "[WITHOUT <node> ...] [WEIGHT <node> <weight> ...] [LARGE] [DRYRUN]", "Give every shard as many slots, or by its weight (1 if it is not said), and those after WITHOUT none. LARGE: also slots with keys that block a node for long."},
    {"keyway|recipe", -4, WRITE, 0, kw_api_recipe, "<database> <command>", "Carry out what a lock library has sent, on the lock prefix; for proxies."},
    {"keyway|reshard", -7, WRITE, 0, kw_api_reshard, "(<number> | SLOTS <ranges>) FROM <node> TO <node> [SLOTS <ranges> FROM <node> TO <node> ...] [LARGE] [DRYRUN]", "Move slots from one shard to another: so many, or those of ranges such as 0-99,200. DRYRUN only shows which."},
    {"keyway|restore", 3, WRITE, 0, kw_api_restore, "<bytes>", "Bring a backup back into a service that is new and empty."},
    {"keyway|resume", 3, WRITE, 0, kw_api_go_on, "move", "Go on with slots that KEYWAY PAUSE has halted."},
    {"keyway|scan", -4, READ, 0, kw_api_scan, "<table> <cursor> [COUNT <n>]", "Walk through a table: key, value, version."},
    {"keyway|scripts", -3, GROUP, 0, NULL, NULL, NULL},
    {"keyway|scripts|flush", 3, WRITE, KW_API_NO_ID, kw_api_scripts_flush, "", "Forget the texts of all scripts, here and at every proxy."},
    {"keyway|scripts|get", 4, WRITE, KW_API_NO_ID, kw_api_scripts_get, "<sha1>", "Return the text of a script."},
    {"keyway|scripts|used", -4, WRITE, KW_API_NO_ID, kw_api_scripts_used, "<sha1> [<sha1> ...]", "Say that scripts are in use; return those whose text is missing."},
    {"keyway|shards", 2, READ, 0, kw_api_shards, "", "Return the shards with their slots."},
    {"keyway|slots", 2, READ, 0, kw_api_slots, "", "Return the slot map in the form of CLUSTER SLOTS."},
    {"keyway|status", 2, READ, 0, kw_api_status, "", "Return what this metadata node is and knows."},
    {"keyway|tagged", 3, LOCAL, IDLE, kw_api_tagged, "<name>", "Begin each request with a number of your own, and take each reply with it, as soon as it is there."},
    {"keyway|together", 4, WRITE, KW_API_NO_ID, kw_api_together, "<slot> <anchor>", "Say that a slot keeps meeting another one: it may be moved to the shard of that one."},
    {"keyway|version", 4, READ, 0, kw_api_version, "<table> <key>", "Return a record's version, 0 where there is none."},
    {"keyway|vote", 4, WRITE, KW_API_NO_ID, kw_api_vote, "<id> <text>", "Say which Redis nodes look down from a metadata node."},
    {"keyway|watch", -2, LOCAL, IDLE, kw_api_watch, "[VERSION <version>]", "Push the cluster map, now and after each change."},
    {"lock", -2, GROUP, 0, NULL, NULL, NULL},
    {"lock|acquire", -5, WRITE, KW_API_NO_ID, kw_api_lock_acquire, "<name> [<name> ...] OWNER <owner> PX <ms> [WAIT <ms>] [SHARED | LIMIT <n>] [SESSION <id>] [REQ <id>] [KEEPALIVE CONNECTION]", "Take a lock, or several together; return the fencing token, or nil where another has it. KEEPALIVE: at a proxy."},
    {"lock|cancel", -5, WRITE, KW_API_NO_ID, kw_api_lock_cancel, "<name> [<name> ...] OWNER <owner>", "End an owner's wait."},
    {"lock|check", 5, READ, KW_API_INSIST | KW_API_LOCKS, kw_api_lock_check, "<name> OWNER <owner>", "Return the token by which the owner holds the lock, or nil."},
    {"lock|force", -3, WRITE, KW_API_NO_ID, kw_api_lock_force, "<name> [<name> ...]", "Take a lock away from all who hold it; return how many."},
    {"lock|help", 2, LOCAL, 0, kw_api_help, "", "Print this help."},
    {"lock|info", 3, READ, KW_API_INSIST | KW_API_LOCKS, kw_api_lock_info, "<name>", "Return who holds a lock and who waits for it."},
    {"lock|list", -2, READ, KW_API_INSIST | KW_API_LOCKS, kw_api_lock_list, "[<cursor> [COUNT <n>]]", "Walk through the locks: name, kind, holders, waiters."},
    {"lock|release", -5, WRITE, KW_API_NO_ID, kw_api_lock_release, "<name> [<name> ...] OWNER <owner> [ALL] [REQ <id>]", "Give a lock back; return 1, or 0 where the owner did not have it."},
    {"lock|renew", -5, WRITE, KW_API_NO_ID, kw_api_lock_renew, "<name> [<name> ...] OWNER <owner> PX <ms>", "Keep a lock for that long from now; return 1, or 0 where it is lost."},
    {"ping", -1, LOCAL, 0, kw_api_ping, NULL, NULL},
    {"quit", -1, LOCAL, OPEN | IDLE, kw_api_quit, NULL, NULL},
    {"reset", 1, LOCAL, OPEN | IDLE, kw_api_reset, NULL, NULL},
    {"select", 2, LOCAL, 0, kw_api_select, NULL, NULL},
    {"session", -2, GROUP, 0, NULL, NULL, NULL},
    {"session|close", 3, WRITE, KW_API_NO_ID, kw_api_session_close, "<id>", "End a session and release all its locks; return 1, or 0 where there is none."},
    {"session|help", 2, LOCAL, 0, kw_api_help, "", "Print this help."},
    {"session|keep", -3, WRITE, KW_API_NO_ID, kw_api_session_keep, "<id> [PX <ms>]", "Keep a session, and so all its locks; return 1, or 0 where it is lost."},
    {"session|list", -2, READ, KW_API_INSIST | KW_API_LOCKS, kw_api_session_list, "[<cursor> [COUNT <n>]]", "Walk through the sessions: id, lease in ms, locks."},
    {"session|open", -4, WRITE, KW_API_NO_ID, kw_api_session_open, "PX <ms> [REQ <id>]", "Begin a session, which is one lease for many locks; return its id."},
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
        kw_str_resp_error(call->out, "ERR the request id must be 32 hex digits, not all zero");
        return false;
    }
    /* The prefix has been read: KEYWAY moves up to the words behind it. */
    struct kw_arg *words = (struct kw_arg *)call->argv;
    words[skip] = words[0];
    call->argv += skip;
    call->argc -= skip;
    return true;
}

bool kw_api_resolve(struct kw_api_call *call, bool *insist) {
    *insist = false;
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
        kw_str_resp_error(call->out, "ERR KEYWAY LINEAR is for reads, '%s' is none", row->name);
        return false;
    }
    if (call->has_id && (row->kind != WRITE || (row->flags & KW_API_NO_ID))) {
        kw_str_resp_error(call->out, "ERR '%s' takes no request id", row->name);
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
        kw_str_resp_error(call->out, "ERR '%s' is not for a tagged connection", call->row->name);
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
    } else if (!api->replica) {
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
        "    A write with a request id: sent again it gets the first answer again.",
        "LINEAR <read ...>",
        "    A read that only the leader answers.",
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

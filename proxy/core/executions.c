/*
 * A request and a node's log entry are of the same kind if their command, script and key prefix match. Each worker has
 * a fixed cache of senders by kind, so a flood of waiting requests takes few rows. Executions are kept in a ring
 * buffer, and are ranked when they are read.
 */
#include "proxy/core/executions.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/hash.h"
#include "base/log.h"
#include "base/printable.h"
#include "cluster/keyspace/key_prefix.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/nodes/write_probe.h"
#include "cluster/slot.h"
#include "cluster/topology/topology.h"
#include "cluster/txn/program/program.h"
#include "lua/client_scripts/function_runner.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/shebang.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/sender.h"
#include "proxy/core/worker.h"

enum { SENDERS = 512, PROBES = 8, EXECUTIONS = 2048, NAME_SIZE = KW_SCRIPT_TITLE_SIZE, PREFIX_DEPTH = 2 };
enum { SAME_STALL_US = 2000 * 1000 }; /* a node's log is read within this time */
enum { WINDOW_S = 60, SLOW_SCRIPT_US = 100 * 1000, QUEUED_COMMANDS_MAX = 16, SMALL_BYTES = 16 * 1024 };
/* A command is worth a warning if it has run this often, and for this share, of the last few seconds. Two calls are
 * enough if they took half of that time. */
enum { WARNING_S = 15, WARNING_CALLS = 3, WARNING_PERCENT = 10, LONG_CALL_US = 2000 * 1000 };
/* A node cannot run more slow commands in a second, so a flood of slow requests has mostly waited. */
enum { QUOTAS = 128, QUOTA_PER_S = 1000 * 1000 / KW_EXECUTION_MIN_US };

#define OWN_TITLE "keyway" /* as in KW_DB_SCRIPT_MARK */

struct origin {
    uint64_t operation;           /* a hash of the script, or else of the command's name */
    const struct kw_command *cmd; /* may be NULL */
    char prefix[KW_KEY_PREFIX_SIZE];
    char user[NAME_SIZE];                     /* or several, separated by spaces */
    char script[NAME_SIZE], title[NAME_SIZE]; /* the digest or function name, and the name in its comment */
    struct kw_sender client;                  /* of the slowest recent request */
    uint64_t client_at_us, client_took_us;
};

struct sender {
    uint64_t hash, at_us;
    bool any_prefix; /* the node sees other keys than the client sent */
    struct origin origin;
};

struct senders {
    uv_mutex_t lock;
    struct sender *rows; /* owned; allocated on first use */
    struct quota {
        uint64_t second, used;
        uint64_t hash, operation; /* of the last request that used it */
    } quotas[QUOTAS];             /* need no lock */
};

struct execution {
    struct origin origin;
    struct kw_execution_id id;
    uint32_t kind; /* includes the node, and is the same on every proxy */
    uint64_t wall_s, us;
    bool is_rechecked;
    bool is_nested; /* a script or a module has called it */
    char node[KW_TOPO_ADDR_SIZE];
    char key[NAME_SIZE]; /* the first one, as stored */
};

struct kw_executions {
    _Atomic uint64_t slots[KW_SLOT_COUNT / 64 + 1];
    uv_mutex_t lock;        /* for the next three fields */
    struct execution *ring; /* owned; allocated on first use */
    size_t count, next;
    unsigned worker_count;
    struct senders senders[];
};

struct kw_executions *kw_executions_new(unsigned worker_count) {
    struct kw_executions *all = kw_calloc(1, sizeof(*all) + worker_count * sizeof(*all->senders));
    all->worker_count = worker_count;
    uv_mutex_init(&all->lock);
    for (unsigned i = 0; i < worker_count; i++) uv_mutex_init(&all->senders[i].lock);
    return all;
}

void kw_executions_free(struct kw_executions *all) {
    for (unsigned i = 0; i < all->worker_count; i++) {
        uv_mutex_destroy(&all->senders[i].lock);
        kw_free(all->senders[i].rows);
    }
    uv_mutex_destroy(&all->lock);
    kw_free(all->ring);
    kw_free(all);
}

void kw_executions_reset(struct kw_executions *all) {
    uv_mutex_lock(&all->lock);
    all->count = all->next = 0;
    uv_mutex_unlock(&all->lock);
}

/* ---- Identifying a command */

static struct kw_arg logged_part(struct kw_arg arg) {
    return (struct kw_arg){arg.data, arg.len < KW_EXECUTION_ARG_BYTES ? arg.len : KW_EXECUTION_ARG_BYTES};
}

static uint64_t hash_of(struct kw_arg arg) {
    return (uint64_t)arg.len << 32 | kw_hash_crc32(0, arg.data, logged_part(arg).len);
}

static uint64_t hash_of_node(const char *address) {
    return kw_hash(address, strlen(address));
}

static void copy_name(char out[NAME_SIZE], struct kw_arg name) {
    kw_printable_copy(out, NAME_SIZE, name);
}

size_t kw_executions_first_key(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    if (kw_command_runs_script(cmd)) return argc > 3 && !kw_arg_equals(argv[2], "0") ? 3 : 0;
    if (cmd->first_key > 0) return (size_t)cmd->first_key < argc ? (size_t)cmd->first_key : 0;
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    size_t first = argc < KW_EXECUTION_ARGS && kw_command_keys(cmd, argv, argc, &keys) > 0 ? keys.pos[0] : 0;
    kw_command_keys_deinit(&keys);
    return first;
}

/* Compares only the start, because the node truncates the text, and a migration joins two scripts. */
static bool starts_like(struct kw_arg logged, const char *script) {
    size_t len = strnlen(script, KW_EXECUTION_ARG_BYTES);
    return logged.len >= len && memcmp(logged.data, script, len) == 0;
}

static bool is_maintenance_script(struct kw_arg logged) {
    for (const char *const *script = kw_lua_maintenance_scripts; *script; script++) {
        if (starts_like(logged, *script)) return true;
    }
    return starts_like(logged, kw_probe_script);
}

static void read_title(struct kw_arg logged, char title[NAME_SIZE]) {
    if (is_maintenance_script(logged)) {
        copy_name(title, kw_arg_of(OWN_TITLE));
    } else {
        kw_shebang_title(logged.data, logged.len, title);
    }
}

/* Fills in what the arguments tell, and `key_name` unless it is NULL. Reads only the bytes that a node logs. */
static struct kw_execution_id identify(struct origin *origin, const struct kw_arg *full, size_t argc, char *key_name) {
    KW_ASSERT(argc > 0 && argc <= KW_EXECUTION_ARGS);
    if (argc > KW_WRAPPED_CALL_ARG + 2 &&
        kw_command_runs_script(kw_command_resolve((struct kw_arg[]){logged_part(full[0])}, 1)) &&
        (kw_arg_is(&full[KW_WRAPPED_CALL_ARG], "evalsha") || kw_arg_is(&full[KW_WRAPPED_CALL_ARG], "evalsha_ro"))) {
        full += KW_WRAPPED_CALL_ARG;
        argc -= KW_WRAPPED_CALL_ARG;
    }
    struct kw_arg argv[KW_EXECUTION_ARGS] = {0};
    for (size_t i = 0; i < argc; i++) argv[i] = logged_part(full[i]);
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    *origin = (struct origin){.cmd = cmd};
    if (!cmd) return (struct kw_execution_id){0};
    bool is_script = kw_command_runs_script(cmd) && argc > 1;
    /* A node logs the last argument only if there are few, and only its start. */
    bool shows_call = is_script && argc < KW_EXECUTION_ARGS && full[argc - 1].len <= KW_EXECUTION_ARG_BYTES;
    struct kw_arg function = shows_call ? kw_function_runner_parse(argv, argc).function : (struct kw_arg){0};
    if (function.data) argv[1] = function;
    origin->operation = hash_of(function.data ? function : is_script ? full[1] : kw_arg_of(cmd->name));
    if (is_script && cmd->traits & KW_TRAIT_SCRIPT_TEXT)
        read_title(argv[1], origin->title);
    else if (is_script)
        copy_name(origin->script, argv[1]);
    size_t key = kw_executions_first_key(cmd, argv, argc);
    if (key) kw_key_prefix(argv[key], PREFIX_DEPTH, origin->prefix);
    if (key && key_name) copy_name(key_name, argv[key]);
    return (struct kw_execution_id){origin->operation, key ? hash_of(full[key]) : 0, 0};
}

/* ---- Senders */

/* Reads a line such as "$5\r\n" of a valid frame, which may be cut off. Returns 0 at its end. */
static size_t read_length(struct kw_arg *frames) {
    struct kw_arg line = kw_arg_cut(frames, '\n');
    return line.len > 2 ? (size_t)kw_arg_signed_digits(line.data + 1, line.data + line.len) : 0;
}

/* Reads the first arguments of the next command, and returns their number. */
static size_t read_command(struct kw_arg *frames, struct kw_arg argv[KW_EXECUTION_ARGS], bool is_last) {
    size_t argc = 0;
    for (size_t left = read_length(frames); left > 0 && !(is_last && argc == KW_EXECUTION_ARGS); left--) {
        size_t len = read_length(frames);
        if (frames->len < len + 2) {
            frames->len = 0;
            break;
        }
        if (argc < KW_EXECUTION_ARGS) argv[argc++] = (struct kw_arg){frames->data, len};
        *frames = (struct kw_arg){frames->data + len + 2, frames->len - len - 2};
    }
    return argc;
}

/* Requests of the same kind wait for the slow one. They were sent after it, so it has taken the longest. */
static bool is_likelier_cause(const struct origin *known, uint64_t at_us, uint64_t took_us) {
    if (known->client_at_us + SAME_STALL_US < at_us) return true;
    return took_us > known->client_took_us && at_us + SAME_STALL_US >= known->client_at_us;
}

static void remember(struct kw_worker *worker, const struct origin *origin, const struct kw_request *req,
                     bool any_prefix) {
    const struct kw_script *script = req->plan.script;
    struct senders *senders = &worker->server->executions->senders[worker->index];
    uint64_t hash = origin->operation ^ kw_fnv1a_text(kw_fnv1a_text(KW_FNV1A_INIT, origin->prefix), origin->user);
    uv_mutex_lock(&senders->lock);
    if (!senders->rows) senders->rows = kw_calloc(SENDERS, sizeof(*senders->rows));
    struct sender *row = &senders->rows[hash % SENDERS];
    for (unsigned i = 1; i < PROBES && row->hash != hash; i++) {
        struct sender *other = &senders->rows[(hash + i) % SENDERS];
        if (other->hash == hash || other->at_us < row->at_us) row = other;
    }
    if (row->hash != hash) {
        *row = (struct sender){hash, 0, any_prefix, *origin};
        if (script) copy_name(row->origin.script, kw_arg_of(script->name));
        if (script && !script->is_function && script->text.data)
            kw_shebang_title(script->text.data, script->text.len, row->origin.title);
    }
    row->at_us = kw_worker_now_us(worker);
    if (req->pipeline && is_likelier_cause(&row->origin, row->at_us, row->at_us - req->start_us)) {
        kw_sender_set(&row->origin.client, req->pipeline);
        row->origin.client_at_us = row->at_us;
        row->origin.client_took_us = row->at_us - req->start_us;
    }
    uv_mutex_unlock(&senders->lock);
}

static void mark_slot(struct kw_executions *all, int slot) {
    unsigned bit = slot < 0 ? KW_SLOT_COUNT : (unsigned)slot;
    uint64_t mask = UINT64_C(1) << bit % 64;
    if (!(atomic_load(&all->slots[bit / 64]) & mask)) atomic_fetch_or(&all->slots[bit / 64], mask);
}

/* Keyway serves some commands with a script, such as KEYS in a numbered database. The client can change only its
 * command. */
static void name_client_command(struct origin *origin, const struct kw_request *req) {
    if (strcmp(origin->title, OWN_TITLE) != 0 || !req->plan.cmd || kw_command_runs_script(req->plan.cmd)) return;
    origin->cmd = req->plan.cmd;
    origin->title[0] = '\0';
}

static KW_NOINLINE struct kw_execution_id remember_commands(struct kw_worker *worker, const struct kw_request *req,
                                                            bool is_spread) {
    struct kw_execution_id id = {0};
    const struct kw_request *sent =
        !req->has_call && req->group && req->group->part_count && req->group->parts[0] ? req->group->parts[0] : req;
    struct kw_arg frames = kw_frame_head(&sent->frame), argv[KW_EXECUTION_ARGS];
    for (unsigned i = 0; i <= req->plan.skipped_replies && i <= QUEUED_COMMANDS_MAX && frames.len > 0; i++) {
        struct origin origin;
        size_t argc = read_command(&frames, argv, i == req->plan.skipped_replies);
        if (argc == 0) break;
        id = identify(&origin, argv, argc, NULL);
        name_client_command(&origin, req);
        if (req->pipeline) copy_name(origin.user, kw_arg_of(kw_pipeline_client.user(req->pipeline)));
        remember(worker, &origin, req, false);
        if (!is_spread || !req->plan.script || !req->plan.script->hop_digest[0]) continue;
        origin.operation = hash_of(kw_arg_of(req->plan.script->hop_digest)); /* the script that its hops run */
        remember(worker, &origin, req, true);
    }
    return id;
}

/*
 * Remembers a limited number of similar requests per second. They have the same command, script, user and rough size,
 * so a flood does not crowd out a rare culprit. The hash includes the time, so that a collision does not last.
 */
static KW_NOINLINE struct kw_execution_id remember_sample(struct kw_worker *worker, const struct kw_request *req,
                                                          bool is_spread, size_t bytes) {
    uint64_t second = kw_worker_now_us(worker) / 1000000;
    const char *user = req->pipeline ? kw_pipeline_client.user(req->pipeline) : NULL;
    const uint64_t traits[] = {second, (uintptr_t)req->plan.cmd, (uintptr_t)req->plan.script, (uintptr_t)user,
                               (uint64_t)__builtin_clzll(bytes / SMALL_BYTES + 1)};
    uint64_t hash = kw_hash(traits, sizeof(traits));
    struct quota *quota = &worker->server->executions->senders[worker->index].quotas[hash % QUOTAS];
    uint64_t used = quota->second == second ? quota->used : 0;
    if (used == QUOTA_PER_S) return (struct kw_execution_id){.operation = quota->hash == hash ? quota->operation : 0};
    struct kw_execution_id id = remember_commands(worker, req, is_spread);
    *quota = (struct quota){second, used + 1, hash, id.operation};
    return id;
}

/* Every request is slow on an overloaded proxy, so it must not spend time on those that can only have waited. */
struct kw_execution_id kw_executions_note(struct kw_worker *worker, const struct kw_request *req) {
    bool is_spread = req->group || req->plan.flags & KW_REQF_LOCAL;
    size_t bytes = kw_frame_bytes(&req->frame) + req->delivery.sent_bytes;
    bool is_small_read = !is_spread && req->plan.cmd && req->plan.cmd->flags & KW_CMD_FAST &&
                         req->plan.cmd->flags & KW_CMD_READONLY && bytes < SMALL_BYTES;
    struct kw_execution_id id =
        is_small_read ? (struct kw_execution_id){0} : remember_sample(worker, req, is_spread, bytes);
    mark_slot(worker->server->executions, is_spread ? -1 : req->plan.slot);
    if (!id.operation && !is_small_read) return id; /* any entry of the node's log may be its own */
    const struct kw_topology *topology = worker->topology;
    if (topology && !is_spread && !req->plan.skipped_replies && req->plan.slot >= 0 &&
        topology->owner[req->plan.slot] >= 0)
        id.node = hash_of_node(topology->nodes[topology->owner[req->plan.slot]].addr);
    return id;
}

void kw_executions_take_slots(struct kw_executions *all, void (*fn)(void *ctx, unsigned slot), void *ctx) {
    for (unsigned i = 0; i < KW_ARRAY_LEN(all->slots); i++) {
        for (uint64_t bits = atomic_exchange(&all->slots[i], 0); bits; bits &= bits - 1)
            fn(ctx, i * 64 + (unsigned)__builtin_ctzll(bits));
    }
}

static void add_user(char list[NAME_SIZE], const char *user) {
    for (struct kw_arg rest = kw_arg_of(list); rest.len > 0;) {
        if (kw_arg_equals(kw_arg_cut(&rest, ' '), user)) return;
    }
    size_t len = strlen(list);
    if (!user[0] || len + 1 + strlen(user) >= NAME_SIZE) return;
    list[len] = ' ';
    memcpy(list + len + 1, user, strlen(user) + 1);
}

static void add_sender(struct origin *found, const struct origin *other) {
    add_user(found->user, other->user);
    if (!is_likelier_cause(found, other->client_at_us, other->client_took_us)) return;
    found->client = other->client;
    found->client_at_us = other->client_at_us;
    found->client_took_us = other->client_took_us;
}

/* Completes an origin with what the workers know. */
static struct origin find_senders(struct kw_executions *all, const struct origin *logged) {
    struct origin found = *logged;
    uint64_t now_us = kw_clock_us();
    for (struct senders *senders = all->senders; senders < all->senders + all->worker_count; senders++) {
        uv_mutex_lock(&senders->lock);
        for (const struct sender *row = senders->rows; row && row < senders->rows + SENDERS; row++) {
            if (row->origin.operation != logged->operation || row->at_us + WINDOW_S * 1000000ULL < now_us) continue;
            if (!row->origin.cmd) continue; /* its operation can be 0, like that of an empty script */
            if (!row->any_prefix && strcmp(row->origin.prefix, logged->prefix) != 0) continue;
            if (found.user[0])
                add_sender(&found, &row->origin);
            else
                found = row->origin;
        }
        uv_mutex_unlock(&senders->lock);
    }
    char title[sizeof(found.title)];
    memcpy(title, found.title, sizeof(title));
    copy_name(found.title, kw_arg_of(title));
    return found;
}

/* ---- Executions */

/* `names` ends with NULL. A subcommand counts as its command. */
static bool is_one_of(const struct origin *origin, const char *const *names) {
    struct kw_arg name = {origin->cmd->name, strcspn(origin->cmd->name, "|")};
    for (; *names; names++) {
        if (kw_arg_equals(name, *names)) return true;
    }
    return false;
}

static bool copies_keys(const struct origin *origin) {
    static const char *const names[] = {"dump", "migrate", "restore", "restore-asking", NULL};
    return is_one_of(origin, names);
}

/*
 * Returns true for Keyway's own scripts. Unless a client sent them, it also does for the commands that set up
 * connections and replicas, and for those of migrations, backups and scans.
 */
static bool is_internal(const struct origin *origin) {
    static const char *const names[] = {"asking", "auth",   "bgrewriteaof", "bgsave", "client", "dbsize",   "function",
                                        "hello",  "memory", "module",       "object", "psync",  "readonly", "role",
                                        "scan",   "script", "sync",         "unlink", "wait",   NULL};
    if (strcmp(origin->title, OWN_TITLE) == 0) return true;
    if (origin->user[0]) return false;
    return copies_keys(origin) || is_one_of(origin, names);
}

static const char *script_name(const struct origin *origin) {
    if (is_internal(origin)) return "keyway-internal";
    return origin->title[0] ? origin->title : origin->script;
}

/* Appends a phrase such as: evalsha 'report' on order:* by user billing. */
static void describe(const struct origin *origin, struct kw_str *out) {
    kw_str_append_text(out, origin->cmd->name);
    if (script_name(origin)[0]) kw_str_printf(out, " '%s'", script_name(origin));
    if (origin->prefix[0]) kw_str_printf(out, " on %s", origin->prefix);
    if (origin->user[0]) kw_str_printf(out, " by user%s %s", strchr(origin->user, ' ') ? "s" : "", origin->user);
}

/* Keyway's own monitoring commands are slow only when the host is short of CPU, and must not get the blame for that. */
static bool is_monitoring(const struct origin *origin) {
    static const char *const names[] = {"acl",  "cluster",  "command", "config", "info", "latency",
                                        "ping", "replconf", "slowlog", "time",   NULL};
    if (is_one_of(origin, names)) return true;
    return strcmp(origin->cmd->name, "eval_ro") == 0 && !origin->prefix[0] && !origin->user[0];
}

void kw_executions_add(struct kw_executions *all, const char *node, uint64_t wall_s, uint64_t us,
                       const struct kw_arg *argv, size_t argc, bool is_nested) {
    static struct kw_log_limit limit;
    struct origin logged;
    struct execution run = {.wall_s = wall_s, .us = us, .is_nested = is_nested};
    run.id = identify(&logged, argv, argc, run.key);
    if (wall_s + WINDOW_S <= kw_clock_wall_us() / 1000000) return;
    /* The module's commands only wrap others, which the node logs too. */
    if (!logged.cmd || kw_command_is_hidden(logged.cmd->name, logged.cmd->name_len)) return;
    run.origin = find_senders(all, &logged);
    if (is_monitoring(&run.origin)) return;
    run.id.node = hash_of_node(node);
    run.kind = kw_fnv1a_text(kw_fnv1a_text((uint32_t)(logged.operation ^ logged.operation >> 32), logged.prefix), node);
    snprintf(run.node, sizeof(run.node), "%s", node);
    if (us >= SLOW_SCRIPT_US && run.origin.script[0] && run.origin.user[0]) {
        kw_log_limited(&limit, KW_LOG_WARNING,
                       "Slow %s %s took %llums on node %s and blocked other commands there. Run KEYWAY CULPRITS for "
                       "statistics. Do less work per call.",
                       strlen(run.origin.script) == KW_SHA1_HEX ? "script" : "function", run.origin.script,
                       (unsigned long long)us / 1000, node);
    }
    uv_mutex_lock(&all->lock);
    if (!all->ring) all->ring = kw_calloc(EXECUTIONS, sizeof(*all->ring));
    all->ring[all->next] = run;
    all->next = (all->next + 1) % EXECUTIONS;
    all->count += all->count < EXECUTIONS;
    uv_mutex_unlock(&all->lock);
}

void kw_executions_recheck(struct kw_executions *all) {
    uint64_t now_s = kw_clock_wall_us() / 1000000;
    uv_mutex_lock(&all->lock);
    for (size_t i = 0; i < all->count; i++) {
        struct execution *run = &all->ring[i];
        if (run->is_rechecked || run->origin.user[0]) continue;
        run->origin = find_senders(all, &run->origin);
        run->is_rechecked = run->wall_s + 1 < now_s;
    }
    uv_mutex_unlock(&all->lock);
}

uint64_t kw_executions_explain(struct kw_executions *all, const struct kw_execution_id *id, uint64_t wall_s,
                               uint64_t total_us, struct kw_str *blocker) {
    const struct execution *longest = NULL;
    uint64_t own_us = 0;
    if (!id->operation && !id->node) return 0;
    uv_mutex_lock(&all->lock);
    for (size_t i = 0; i < all->count; i++) {
        const struct execution *run = &all->ring[i];
        if (run->wall_s > wall_s + 1 || run->wall_s + 1 < wall_s) continue;
        if (run->id.operation == id->operation && run->id.key == id->key) {
            if (run->us > own_us) own_us = run->us;
        } else if (run->id.operation == id->operation && !id->key) {
            continue; /* it may be the request itself */
        } else if (run->id.node == id->node && (!longest || run->us > longest->us)) {
            longest = run;
        }
    }
    if (!own_us && longest && 2 * longest->us >= total_us) describe(&longest->origin, blocker);
    uv_mutex_unlock(&all->lock);
    return own_us < total_us ? own_us : total_us;
}

uint64_t kw_executions_of_script(struct kw_executions *all, const char *name, uint64_t *slow_calls) {
    uint64_t total_us = 0, now_s = kw_clock_wall_us() / 1000000;
    uv_mutex_lock(&all->lock);
    for (size_t i = 0; i < all->count; i++) {
        const struct execution *run = &all->ring[i];
        if (run->wall_s + WINDOW_S <= now_s || strncmp(run->origin.script, name, NAME_SIZE - 1) != 0) continue;
        total_us += run->us;
        *slow_calls += run->us >= SLOW_SCRIPT_US;
    }
    uv_mutex_unlock(&all->lock);
    return total_us;
}

/* ---- Ranking */

struct total {
    const struct execution *example, *longest;
    uint64_t calls, us, max_us;
};

static int longest_first(const void *a, const void *b) {
    const struct total *x = a, *y = b;
    return (x->us < y->us) - (x->us > y->us);
}

/* Sums the last `window_s` seconds by kind. The caller holds the lock while it uses the result, and frees it. */
static struct total *rank(const struct kw_executions *all, unsigned window_s, size_t *count) {
    struct total *totals = kw_calloc(all->count + 1, sizeof(*totals));
    uint64_t now_s = kw_clock_wall_us() / 1000000;
    *count = 0;
    for (size_t i = 0; i < all->count; i++) {
        const struct execution *run = &all->ring[i];
        if (run->wall_s + window_s <= now_s) continue;
        struct total *total = totals;
        while (total->example && total->example->kind != run->kind) total++;
        *count += !total->example;
        if (!total->example || strlen(run->origin.user) > strlen(total->example->origin.user)) total->example = run;
        total->calls++;
        total->us += run->us;
        if (run->us < total->max_us) continue;
        total->max_us = run->us;
        total->longest = run;
    }
    qsort(totals, *count, sizeof(*totals), longest_first);
    return totals;
}

/*
 * An operator cannot change Keyway's own work, so it gets no warning. A nested command without a sender is part of a
 * script, which has its own entry, or of the module's work for a migration.
 */
static bool may_blame(const struct execution *run) {
    if (is_internal(&run->origin)) return false;
    return !run->is_nested || run->origin.user[0];
}

static void print_ranking(struct kw_executions *all, bool with_internal, size_t limit, int resp, struct kw_str *out) {
    size_t ranked, count = 0;
    uv_mutex_lock(&all->lock);
    struct total *totals = rank(all, WINDOW_S, &ranked);
    for (size_t i = 0; i < ranked && count < limit; i++) {
        if (with_internal || may_blame(totals[i].example)) totals[count++] = totals[i];
    }
    kw_str_resp_array(out, count);
    for (const struct total *total = totals; total < totals + count; total++) {
        const struct origin *origin = &total->example->origin;
        kw_str_resp_map(out, resp, 10 + KW_SENDER_FIELDS);
        kw_str_resp_named_text(out, "command", origin->cmd->name);
        kw_str_resp_named_text(out, "script", script_name(origin));
        kw_str_resp_named_text(out, "user", origin->user);
        kw_str_resp_named_text(out, "keys", origin->prefix);
        kw_str_resp_named_text(out, "node", total->example->node);
        kw_str_resp_named_int(out, "calls", (long long)total->calls);
        kw_str_resp_named_int(out, "execution_us", (long long)total->us);
        kw_str_resp_named_int(out, "max_us", (long long)total->max_us);
        kw_str_resp_named_int(out, "id", total->example->kind);
        kw_str_resp_named_text(out, "key", total->longest->key);
        kw_sender_print(total->longest->origin.client.id ? &total->longest->origin.client : &origin->client, out);
    }
    uv_mutex_unlock(&all->lock);
    kw_free(totals);
}

void kw_executions_print(struct kw_executions *all, size_t limit, int resp, struct kw_str *out) {
    print_ranking(all, true, limit, resp, out);
}

void kw_executions_print_clients(struct kw_executions *all, size_t limit, int resp, struct kw_str *out) {
    print_ranking(all, false, limit, resp, out);
}

/* keyway-cli also copies keys through a proxy, like any client. */
static const char *advice_for(const struct origin *origin) {
    return copies_keys(origin) ? "This is expected during an import, an export or a restore."
                               : "Do less work per call.";
}

static unsigned warn(struct kw_executions *all, unsigned window_s, uint64_t min_mean_us, struct kw_str *out) {
    size_t count;
    unsigned priority = 0;
    uv_mutex_lock(&all->lock);
    struct total *totals = rank(all, window_s, &count);
    for (const struct total *total = totals; total < totals + count && !priority; total++) {
        if (!may_blame(total->example)) continue;
        unsigned percent = (unsigned)(total->us / 10000 / window_s);
        if (total->calls < (percent < 50 ? WARNING_CALLS : 2) || percent < WARNING_PERCENT) continue;
        if (total->us / total->calls < min_mean_us) continue;
        kw_str_printf(out, "A slow command keeps blocking node %s: ", total->example->node);
        describe(&total->example->origin, out);
        kw_str_printf(
            out,
            " ran %llu times in the last %us, for %llums on average. All other commands on that node wait for it. "
            "%s Run `keyway-cli top` for the full ranking.",
            (unsigned long long)total->calls, window_s, (unsigned long long)(total->us / total->calls / 1000),
            advice_for(&total->example->origin));
        priority = total->example->origin.user[0] ? 2 * percent : percent; /* prefer the proxy that knows the sender */
    }
    uv_mutex_unlock(&all->lock);
    kw_free(totals);
    return priority;
}

/* Calls of several seconds are too long to repeat within the short window. */
unsigned kw_executions_warning(struct kw_executions *all, struct kw_str *out) {
    unsigned priority = warn(all, WARNING_S, 0, out);
    return priority ? priority : warn(all, WINDOW_S, LONG_CALL_US, out);
}

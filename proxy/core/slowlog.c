/*
 * A ring buffer that grows to slowlog-max-len, with the argument limits of Redis. A full ring needs no allocation or
 * system call: a new entry reuses the evicted entry's buffer, and client addresses are cached. `packed` stores each
 * string as its full length followed by its truncated bytes.
 */
#include "proxy/core/slowlog.h"

#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/request_parser.h"
#include "base/secret.h"
#include "cluster/keyspace/name_rule.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/client_command.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

enum { ARGS_MAX = 32, ARG_BYTES_MAX = 128, NAME_BYTES_MAX = 63 };
enum { FIRST_CAP = 16 };
/* A power of two. Client ids are consecutive, so this many clients have a row each. */
enum { ADDRESSES = 1024 };

struct known_address {
    uint64_t client_id; /* 0: the row is free */
    union kw_address address;
};

struct kw_slowlog {
    struct kw_slowlog_entry *entries; /* owned; the oldest is at `first` */
    size_t first;
    size_t count;
    size_t cap;                      /* 0 or a power of two */
    struct known_address *addresses; /* owned cache, by client ID; allocated on first use */
    uint64_t cached_at_us;           /* loop time of the last entry */
    uint64_t cached_wall_s;          /* wall clock at that time */
};

static _Atomic uint64_t next_id;

struct kw_slowlog *kw_slowlog_new(void) {
    return kw_calloc(1, sizeof(struct kw_slowlog));
}

static struct kw_slowlog_entry *nth(const struct kw_slowlog *log, size_t n) {
    KW_ASSERT(n < log->cap);
    return &log->entries[(log->first + n) & (log->cap - 1)];
}

void kw_slowlog_entry_deinit(struct kw_slowlog_entry *entry) {
    kw_str_deinit(&entry->packed);
}

void kw_slowlog_clear(struct kw_slowlog *log) {
    for (size_t i = 0; i < log->count; i++) kw_slowlog_entry_deinit(nth(log, i));
    kw_free(log->entries);
    kw_free(log->addresses);
    *log = (struct kw_slowlog){0};
}

void kw_slowlog_free(struct kw_slowlog *log) {
    if (!log) return;
    kw_slowlog_clear(log);
    kw_free(log);
}

static void grow(struct kw_slowlog *log) {
    size_t cap = log->cap ? log->cap * 2 : FIRST_CAP;
    struct kw_slowlog_entry *entries = kw_calloc(cap, sizeof(*entries));
    for (size_t i = 0; i < log->count; i++) entries[i] = *nth(log, i);
    kw_free(log->entries);
    log->entries = entries;
    log->first = 0;
    log->cap = cap;
}

/* Returns an empty entry. Evicts the oldest ones beyond `max` and reuses a buffer. */
static struct kw_slowlog_entry *push_entry(struct kw_slowlog *log, size_t max) {
    KW_ASSERT(max > 0);
    struct kw_str packed = {0};
    while (log->count >= max) {
        kw_str_deinit(&packed);
        packed = nth(log, 0)->packed;
        log->first = (log->first + 1) & (log->cap - 1);
        log->count--;
    }
    if (log->count == log->cap) grow(log);
    struct kw_slowlog_entry *entry = nth(log, log->count++);
    kw_str_clear(&packed);
    *entry = (struct kw_slowlog_entry){.packed = packed};
    return entry;
}

/* Inlines both appends, because an overloaded proxy logs every request. */
__attribute__((flatten)) static void pack(struct kw_str *packed, const char *bytes, size_t len, size_t max) {
    kw_str_append(packed, &len, sizeof(len));
    kw_str_append(packed, bytes, len < max ? len : max);
}

/* Reads a string written by pack() and advances `*at`. `len` is the full length, even if it was truncated. */
static struct kw_arg unpack(const char **at, size_t max) {
    struct kw_arg value;
    memcpy(&value.len, *at, sizeof(value.len));
    value.data = *at + sizeof(value.len);
    *at = value.data + (value.len < max ? value.len : max);
    return value;
}

/*
 * Reads "<type><digits>\r\n" and advances `*at`. Returns false if there is no such line. The parser has already
 * validated the frame, so the CRLF is not checked.
 */
static bool read_count(const char **at, const char *end, char type, size_t *out) {
    const char *digit = *at;
    size_t count = 0;
    if (digit == end || *digit++ != type) return false;
    for (; digit < end && *digit >= '0' && *digit <= '9'; digit++) count = count * 10 + (size_t)(*digit - '0');
    if (end - digit < 2) return false;
    *at = digit + 2;
    *out = count;
    return true;
}

/* Adds the arguments that are shown, with secrets redacted unless `cmd` is NULL. */
static inline void pack_argv(struct kw_str *packed, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc) {
    size_t shown = argc > ARGS_MAX ? ARGS_MAX - 1 : argc, secret = 0;
    size_t first = cmd ? kw_name_rule_skip_fenced(&cmd, argv, shown) : 0;
    for (size_t i = 0; i < shown; i++) {
        if (cmd && secret == 0 && i > first) secret = kw_secret_args(cmd->name, &argv[i - 1], i - first);
        if (secret > 0) {
            secret--;
            pack(packed, KW_SECRET_REDACTED, sizeof(KW_SECRET_REDACTED) - 1, ARG_BYTES_MAX);
        } else {
            pack(packed, argv[i].data, argv[i].len, ARG_BYTES_MAX);
        }
    }
}

/* Adds the request's arguments that are shown. Returns how many it has, or 0 if its frame cannot be read. */
static size_t pack_args(struct kw_str *packed, const struct kw_request *req) {
    const struct kw_command *cmd = req->plan.cmd;
    const char *at = req->frame.chunk->data + req->frame.off, *end = at + req->frame.len;
    size_t argc, len;
    if (!read_count(&at, end, '*', &argc)) return 0;
    for (size_t skip = kw_request_first_arg(req); skip > 0; skip--, argc--) {
        if (!read_count(&at, end, '$', &len)) return 0;
        at += len + 2;
    }
    struct kw_arg argv[ARGS_MAX];
    size_t shown = argc > ARGS_MAX ? ARGS_MAX - 1 : argc;
    for (size_t i = 0; i < shown; i++, at += len + 2) {
        if (!read_count(&at, end, '$', &len) || end - at < 2 || (size_t)(end - at) - 2 < len) return 0;
        argv[i] = (struct kw_arg){at, len};
    }
    /* Every command that takes a secret has one of these flags, so the others skip the search. */
    bool may_have_secret = cmd->flags & KW_CMD_NOSCRIPT || cmd->acl_categories & KW_ACL_DANGEROUS;
    pack_argv(packed, may_have_secret ? cmd : NULL, argv, argc);
    return argc;
}

/* Returns the commands that the request keeps, or else its frame. The caller deinitializes `joined`. */
static struct kw_arg commands_of(const struct kw_request *req, struct kw_str *joined) {
    return kw_client_command_is_kept(req) ? kw_client_command_bytes(&req->replay.command, joined)
                                          : kw_frame_chunk(&req->frame);
}

/* Like pack_args(), for the next command in `rest`, which comes from commands_of(). Advances `rest`. */
static size_t pack_next_command(struct kw_str *packed, const struct kw_request *req, struct kw_arg *rest) {
    struct kw_arg *argv = NULL;
    unsigned database;
    size_t argc = kw_client_command_next(rest, &database, &argv);
    if (argc == 0) return 0;
    bool is_kept = kw_client_command_is_kept(req);
    size_t first = is_kept ? 0 : kw_request_first_arg(req);
    argc -= first;
    const struct kw_command *cmd = kw_command_resolve(argv + first, argc);
    bool has_stored_names = cmd && req->plan.ns && !is_kept; /* the two exceptions in client_command.h */
    char *names = has_stored_names ? kw_name_rule_restore_keys(cmd, argv + first, argc) : NULL;
    pack_argv(packed, cmd, argv + first, argc);
    kw_free(names);
    kw_free(argv);
    return argc;
}

static size_t pack_client_args(struct kw_str *packed, const struct kw_request *req) {
    struct kw_str joined = {0};
    struct kw_arg commands = commands_of(req, &joined);
    size_t argc = pack_next_command(packed, req, &commands);
    kw_str_deinit(&joined);
    return argc;
}

/* Shows a transaction as MULTI, followed by the name and the first key of each of its commands. */
static size_t pack_transaction(struct kw_str *packed, const struct kw_request *req) {
    struct kw_str joined = {0};
    struct kw_arg commands = commands_of(req, &joined);
    size_t count = 0;
    for (uint32_t i = 0; i < req->plan.skipped_replies && count + 2 < ARGS_MAX; i++) {
        struct kw_arg *argv = NULL;
        unsigned database;
        size_t argc = kw_client_command_next(&commands, &database, &argv);
        if (argc == 0) break;
        size_t first = kw_client_command_is_kept(req) ? 0 : kw_request_first_arg(req);
        if (first >= argc) first = 0;
        struct kw_arg *args = argv + first;
        argc -= first;
        const struct kw_command *cmd = kw_command_resolve(args, argc);
        bool has_stored_names = cmd && req->plan.ns && !kw_client_command_is_kept(req);
        char *names = has_stored_names ? kw_name_rule_restore_keys(cmd, args, argc) : NULL;
        size_t key = cmd ? kw_executions_first_key(cmd, args, argc) : 0;
        pack(packed, args[0].data, args[0].len, ARG_BYTES_MAX);
        if (key) pack(packed, args[key].data, args[key].len, ARG_BYTES_MAX);
        count += key ? 2 : 1;
        kw_free(names);
        kw_free(argv);
    }
    kw_str_deinit(&joined);
    return count;
}

static void describe_args(struct kw_slowlog_entry *entry, const struct kw_request *req) {
    size_t before = entry->packed.len;
    /* Show a split command as its first part, and a streamed or very large one by name only. */
    if (!req->has_call && req->group && req->group->part_count > 0 && req->group->parts[0]) req = req->group->parts[0];
    if (req->frame.chunk && !req->frame.rest.bytes && !req->attempt.is_streamed) {
        bool may_be_rewritten = (req->plan.ns || kw_client_command_is_kept(req)) && !req->has_call;
        if (req->plan.skipped_replies > 1 && !req->fence.kind && !req->has_call)
            entry->argc = pack_transaction(&entry->packed, req);
        else
            entry->argc = may_be_rewritten ? pack_client_args(&entry->packed, req) : pack_args(&entry->packed, req);
    }
    if (entry->argc) return;
    entry->packed.len = before;
    entry->argc = 1;
    pack(&entry->packed, req->plan.cmd->name, req->plan.cmd->name_len, ARG_BYTES_MAX);
}

/* Caches the address, because slow requests tend to come in bursts. */
static const union kw_address *address_of(struct kw_slowlog *log, const struct kw_pipeline *pipeline) {
    if (!log->addresses) log->addresses = kw_calloc(ADDRESSES, sizeof(*log->addresses));
    struct known_address *known = &log->addresses[pipeline->id & (ADDRESSES - 1)];
    if (known->client_id != pipeline->id) {
        known->client_id = pipeline->id;
        known->address = kw_pipeline_client.address(pipeline);
    }
    return &known->address;
}

/* The client's name comes first in `packed`. It is empty if the client has disconnected. */
static void describe_client(struct kw_slowlog *log, struct kw_slowlog_entry *entry,
                            const struct kw_pipeline *pipeline) {
    const char *name = pipeline ? kw_pipeline_client.name(pipeline) : "";
    pack(&entry->packed, name, pipeline ? strnlen(name, NAME_BYTES_MAX) : 0, NAME_BYTES_MAX);
    if (!pipeline) return;
    entry->client_id = pipeline->id;
    entry->address = *address_of(log, pipeline);
}

static void describe_script(struct kw_slowlog_entry *entry, const struct kw_script *script) {
    if (!script->is_function && script->text.data) kw_shebang_title(script->text.data, script->text.len, entry->script);
    if (!entry->script[0]) memcpy(entry->script, script->name, strnlen(script->name, sizeof(entry->script) - 1));
}

static uint64_t node_time(const struct kw_request *req, uint64_t now_us, uint64_t total_us) {
    if (req->group) {
        uint64_t first = UINT64_MAX;
        for (uint32_t i = 0; i < req->group->part_count; i++) {
            const struct kw_request *part = req->group->parts[i];
            if (part && part->attempt.sent_us && part->attempt.sent_us < first) first = part->attempt.sent_us;
        }
        return first == UINT64_MAX ? 0 : now_us - first;
    }
    uint64_t node_us = req->attempt.sent_us ? now_us - req->attempt.sent_us : 0;
    return node_us < total_us ? node_us : total_us;
}

/* Returns the wall clock, read once per loop iteration. */
static uint64_t wall_seconds(struct kw_slowlog *log, uint64_t now_us) {
    if (log->cached_at_us != now_us) {
        log->cached_at_us = now_us;
        log->cached_wall_s = kw_clock_wall_us() / 1000000;
    }
    return log->cached_wall_s;
}

static KW_INLINE bool is_slow(const struct kw_worker *worker, uint64_t total_us) {
    const struct kw_limits *limits = kw_server_limits(worker->server);
    return total_us >= (uint64_t)limits->slowlog_slower_us && limits->slowlog_slower_us >= 0 &&
           limits->slowlog_max_len > 0;
}

/* A CONFIG SET that fails may have a secret after the wrong name, where it would not be redacted. */
static bool may_leak_secret(const struct kw_command *cmd, bool failed) {
    return failed && strcmp(cmd->name, "config|set") == 0;
}

/* Returns a new entry that has everything but the arguments and the parts of its time. */
static struct kw_slowlog_entry *add_entry(struct kw_worker *worker, const struct kw_pipeline *pipeline,
                                          uint64_t total_us) {
    struct kw_slowlog *log = worker->slowlog;
    size_t max = kw_server_limits(worker->server)->slowlog_max_len;
    struct kw_slowlog_entry *entry = push_entry(log, max ? max : 1); /* the setting can change at any time */
    entry->id = atomic_fetch_add_explicit(&next_id, 1, memory_order_relaxed);
    entry->wall_s = wall_seconds(log, kw_worker_now_us(worker));
    entry->total_us = total_us;
    describe_client(log, entry, pipeline);
    return entry;
}

/* Redis logs a transaction's commands instead of EXEC. Their own times are unknown, so each gets an equal share. */
static bool add_queued_commands(struct kw_worker *worker, const struct kw_request *req, uint64_t total_us,
                                const struct kw_slowlog_times *times) {
    if (req->plan.skipped_replies < 2 || req->fence.kind || !req->frame.chunk) return false;
    uint32_t count = req->plan.skipped_replies - 1;
    if (!is_slow(worker, total_us / count)) return false;
    struct kw_str joined = {0}, multi = {0};
    struct kw_arg commands = commands_of(req, &joined);
    (void)pack_next_command(&multi, req, &commands);
    kw_str_deinit(&multi);
    for (uint32_t i = 0; i < count; i++) {
        struct kw_slowlog_entry *entry = add_entry(worker, req->pipeline, total_us / count);
        entry->times = (struct kw_slowlog_times){times->node_us / count, times->lock_us / count, times->hop_us / count};
        entry->argc = pack_next_command(&entry->packed, req, &commands);
    }
    kw_str_deinit(&joined);
    return true;
}

static void add_request(struct kw_worker *worker, const struct kw_request *req, uint64_t total_us,
                        const struct kw_slowlog_times *times) {
    if (may_leak_secret(req->plan.cmd, req->reply_type == '-')) return;
    if (req->plan.flags & KW_REQF_UNBOUNDED) return;
    struct kw_execution_id execution = {0};
    if (total_us >= KW_EXECUTION_MIN_US && (req->attempt.sent_us || times->node_us))
        execution = kw_executions_note(worker, req);
    if (add_queued_commands(worker, req, total_us, times)) return;
    struct kw_slowlog_entry *entry = add_entry(worker, req->pipeline, total_us);
    entry->times = *times;
    entry->execution = execution;
    describe_args(entry, req);
    if (req->plan.script) describe_script(entry, req->plan.script);
}

/* A request that a lock has rejected was waiting for that lock until it was last sent. */
static KW_NOINLINE void add_forwarded(struct kw_worker *worker, const struct kw_request *req, uint64_t total_us) {
    uint64_t node_us = node_time(req, kw_worker_now_us(worker), total_us);
    bool was_rejected = req->order.was_rejected;
    for (uint32_t i = 0; req->group && i < req->group->part_count; i++) {
        const struct kw_request *part = req->group->parts[i];
        bool has_met_lock = part && (part->order.was_rejected || req->group->restarts > 0);
        if (!has_met_lock) continue;
        uint64_t part_us = node_time(part, kw_worker_now_us(worker), total_us);
        if (part_us < node_us) node_us = part_us;
        was_rejected = true;
    }
    add_request(worker, req, total_us, &(struct kw_slowlog_times){node_us, was_rejected ? total_us - node_us : 0, 0});
}

KW_INLINE void kw_slowlog_observe(struct kw_worker *worker, const struct kw_request *req, uint64_t total_us) {
    if (KW_UNLIKELY(is_slow(worker, total_us))) add_forwarded(worker, req, total_us);
}

void kw_slowlog_observe_txn(struct kw_worker *worker, const struct kw_request *req, uint64_t total_us,
                            const struct kw_slowlog_times *times) {
    if (is_slow(worker, total_us)) add_request(worker, req, total_us, times);
}

void kw_slowlog_observe_call(const struct kw_pipeline *pipeline, const struct kw_command *cmd,
                             const struct kw_arg *argv, size_t argc, uint64_t total_us, bool failed) {
    if (!is_slow(pipeline->worker, total_us) || cmd->traits & KW_TRAIT_EXEC || may_leak_secret(cmd, failed)) return;
    struct kw_slowlog_entry *entry = add_entry(pipeline->worker, pipeline, total_us);
    entry->argc = argc;
    pack_argv(&entry->packed, cmd, argv, argc);
}

void kw_slowlog_attach_call(struct kw_pipeline *pipeline, const struct kw_request *previous, const struct kw_arg *argv,
                            size_t argc) {
    struct kw_request *req = pipeline->queue_tail;
    if (!req || req == previous || !req->plan.cmd || req->state == KW_REQ_DONE || req->frame.chunk ||
        req->plan.skipped_replies)
        return;
    /* LOCK and SESSION wait by design. */
    if (!req->group && (!req->is_async || req->plan.cmd->origin == KW_COMMAND_OWN)) return;
    struct kw_str frame = {0};
    kw_str_resp_array(&frame, argc);
    size_t kept = kw_command_is_listing(req->plan.cmd) ? argc : ARGS_MAX; /* a listing may have to be repeated */
    for (size_t i = 0; i < argc && i < kept; i++) kw_str_resp_bulk(&frame, argv[i].data, argv[i].len);
    req->has_call = kw_request_copy_frame(pipeline->worker, req, frame.data, frame.len) == 0;
    kw_str_deinit(&frame);
}

static void print_arg(struct kw_str *out, struct kw_arg arg) {
    if (arg.len <= ARG_BYTES_MAX) {
        kw_str_resp_bulk(out, arg.data, arg.len);
        return;
    }
    char text[ARG_BYTES_MAX + 64];
    memcpy(text, arg.data, ARG_BYTES_MAX);
    int n = snprintf(text + ARG_BYTES_MAX, 64, "... (%zu more bytes)", arg.len - ARG_BYTES_MAX);
    kw_str_resp_bulk(out, text, ARG_BYTES_MAX + (size_t)n);
}

void kw_slowlog_entry_print_args(struct kw_str *out, const struct kw_slowlog_entry *entry) {
    const char *at = entry->packed.data;
    bool truncated = entry->argc > ARGS_MAX;
    size_t complete = truncated ? ARGS_MAX - 1 : entry->argc;
    unpack(&at, NAME_BYTES_MAX);
    kw_str_resp_array(out, complete + truncated);
    for (size_t i = 0; i < complete; i++) print_arg(out, unpack(&at, ARG_BYTES_MAX));
    if (!truncated) return;
    char text[64];
    int n = snprintf(text, sizeof(text), "... (%zu more arguments)", entry->argc - complete);
    kw_str_resp_bulk(out, text, (size_t)n);
}

void kw_slowlog_entry_print_client(struct kw_str *out, const struct kw_slowlog_entry *entry) {
    const char *at = entry->packed.data;
    struct kw_arg name = unpack(&at, NAME_BYTES_MAX);
    char address[KW_ADDRESS_TEXT_SIZE] = "";
    if (entry->client_id) kw_address_format(&entry->address, address, sizeof(address));
    kw_str_resp_text(out, address);
    kw_str_resp_bulk(out, name.data, name.len);
}

void kw_slowlog_entry_print_named(struct kw_str *out, int resp, struct kw_executions *executions,
                                  const struct kw_slowlog_entry *entry) {
    const struct kw_slowlog_times *times = &entry->times;
    struct kw_str blocker = {0};
    uint64_t execution_us =
        kw_executions_explain(executions, &entry->execution, entry->wall_s, entry->total_us, &blocker);
    kw_str_resp_map(out, resp, 12);
    kw_str_resp_named_int(out, "id", (long long)entry->id);
    kw_str_resp_named_int(out, "timestamp", (long long)entry->wall_s);
    kw_str_resp_named_int(out, "microseconds", (long long)entry->total_us);
    kw_str_resp_named_int(out, "node-microseconds", (long long)times->node_us);
    kw_str_resp_named_int(out, "lock-microseconds", (long long)times->lock_us);
    kw_str_resp_named_int(out, "hop-microseconds", (long long)times->hop_us);
    kw_str_resp_named_int(out, "proxy-microseconds",
                          (long long)(entry->total_us - times->node_us - times->lock_us - times->hop_us));
    kw_str_resp_named_int(out, "execution-microseconds", (long long)execution_us);
    kw_str_resp_named_text(out, "blocked-by", blocker.len ? blocker.data : "");
    kw_str_deinit(&blocker);
    kw_str_resp_named_text(out, "script", entry->script);
    kw_str_resp_text(out, "arguments");
    kw_slowlog_entry_print_args(out, entry);
    kw_str_resp_text(out, "client");
    kw_str_resp_array(out, 2);
    kw_slowlog_entry_print_client(out, entry);
}

static int newest_first(const void *a, const void *b) {
    const struct kw_slowlog_entry *x = a, *y = b;
    return x->id < y->id ? 1 : x->id > y->id ? -1 : 0;
}

void kw_slowlog_list_add(struct kw_slowlog_list *list, const struct kw_slowlog *log, size_t limit) {
    size_t taken = log->count < limit ? log->count : limit;
    if (!taken) return;
    list->entries = kw_realloc(list->entries, (list->count + taken) * sizeof(*list->entries));
    for (size_t i = log->count - taken; i < log->count; i++) {
        struct kw_slowlog_entry *entry = nth(log, i), *copy = &list->entries[list->count++];
        *copy = *entry;
        copy->packed = (struct kw_str){0};
        kw_str_append(&copy->packed, entry->packed.data, entry->packed.len);
    }
    qsort(list->entries, list->count, sizeof(*list->entries), newest_first);
    while (list->count > limit) kw_slowlog_entry_deinit(&list->entries[--list->count]);
}

void kw_slowlog_list_deinit(struct kw_slowlog_list *list) {
    for (size_t i = 0; i < list->count; i++) kw_slowlog_entry_deinit(&list->entries[i]);
    kw_free(list->entries);
}

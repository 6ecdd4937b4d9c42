/* Builds jobs from cross-slot commands, scripts, EXEC and WATCH. Wrapped scripts: see module/txn/hop/hop.h. */
#include "proxy/txn/cross_slot.h"

#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "cluster/acl/user.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/planner.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/txn/blocking/xread.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/shebang.h"
#include "lua/registry/script_calls.h"
#include "lua/registry/script_registry.h"
#include "lua/rewrite/db_script.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/admission.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/dispatch/request_size.h"
#include "proxy/dispatch/reserved_keys.h"
#include "proxy/order/gate.h"
#include "proxy/order/push.h"
#include "proxy/order/retry.h"
#include "proxy/request/durable/level.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/request/watch/watch.h"
#include "proxy/request/watch/watch_renewal.h"
#include "proxy/session/handler.h"
#include "proxy/session/transaction.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/blocking/wait.h"
#include "proxy/txn/jobs/job.h"
#include "proxy/txn/jobs/setup.h"
#include "proxy/txn/pipeline.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/watch_set.h"

enum { WRAPPED_REQUEST_ARG = 4 }; /* in the call of a wrapped script */

/* UNWATCH has nothing to do inside MULTI. */
static bool is_no_op(const struct kw_command *cmd) {
    return cmd->traits & KW_TRAIT_MULTI_NODE && cmd->flags & KW_CMD_NOSCRIPT;
}

bool kw_cross_slot_accepts(const struct kw_command *cmd, struct kw_str *error) {
    bool blocks = cmd->serving->how == KW_SERVE_BLOCKING;
    if (kw_command_runs_script(cmd) || is_no_op(cmd)) return true;
    if (kw_client_user_allows(cmd) && (blocks || !(cmd->flags & KW_CMD_NOSCRIPT))) return true;
    kw_str_resp_error(error,
                      "CROSSSLOT Keys in request don't hash to the same slot, and '%s' cannot run in a cross-slot "
                      "transaction. Give the keys a common hash tag.",
                      cmd->name);
    return false;
}

/* ---- Scripts */

/* The first connection to a node looks for the module. */
bool kw_cross_slot_awaits_probe(struct kw_session *session) {
    const struct kw_worker *worker = session->worker;
    bool is_known = worker->links.module != KW_MODULE_UNKNOWN || worker->server->may_lock;
    if (is_known || session->has_probed) return false;
    session->has_probed = true;
    kw_handler_send_silent(session, -1, "PING", NULL, 0);
    return kw_order_gate_awaits_earlier(&session->pipeline);
}

/*
 * A script fails halfway if it uses a missing key in a migrating slot. The guard in order/bundle.h cannot be added to a
 * client's own MULTI, or with CLIENT TRACKING. A transaction's step waits for the migration too, so it takes its place.
 */
static bool needs_stable_slot(const struct kw_call *call) {
    const struct kw_session *session = call->session;
    if (!session->transaction && !session->pipeline.tracking) return false;
    if (!(call->plan.flags & KW_SCRIPT_USE_AFTER_DELETE)) return false;
    if (kw_transaction_is_fenced(session) || kw_key_locks_lack_module(session->worker)) return false;
    if (!kw_routing_table_may_migrate(session->worker)) return false;

    /* A step needs the text, which may be known only to the node. */
    return call->cmd->traits & KW_TRAIT_SCRIPT_TEXT ||
           kw_script_is_loaded(session->worker->scripts.cache, call->script);
}

bool kw_cross_slot_may_leave_slot(const struct kw_call *call) {
    const struct kw_session *session = call->session;
    const struct kw_worker *worker = session->worker;
    const struct kw_namespace *ns = kw_namespace_get(session->pipeline.ns);
    if (call->script) {
        bool needs_steps = call->plan.may_leave_slot || needs_stable_slot(call);
        return needs_steps && kw_script_calls_numkeys_is_valid(&call->argv[2], call->argc);
    }
    if (!worker->topology && !worker->server->meta_sync) return false;
    if (kw_command_has_sort_patterns(call->cmd, call->argv, call->argc)) return true;
    /* Where the proxy maps the names that it computes, a SORT with patterns has been rewritten as a script. */
    if (!ns || !kw_command_runs_script(call->cmd) || kw_namespace_is_single_slot(ns)) return false;
    size_t at = kw_db_script_args_start(call->argv, call->argc);
    return at && (kw_arg_is(&call->argv[at], "sort") || kw_arg_is(&call->argv[at], "sort_ro"));
}

/* Returns what the call runs, which is loaded, or NULL if there is no such script or function. */
static struct kw_script *script_of_call(struct kw_script_cache *cache, const struct kw_command *cmd,
                                        struct kw_arg arg) {
    if (cmd->traits & KW_TRAIT_SCRIPT_DIGEST) return kw_functions_as_script(cache, kw_script_of_digest(cache, arg));
    if (!(cmd->traits & KW_TRAIT_SCRIPT_TEXT)) return kw_functions_as_script(cache, kw_script_of_function(cache, arg));
    struct kw_script *script = kw_script_of_text(cache, arg);
    (void)kw_script_load(cache, script);
    return script;
}

static bool is_read_only_call(const struct kw_command *cmd, const struct kw_script *script) {
    return cmd->flags & KW_CMD_READONLY || kw_shebang_declares_no_writes(script->text.data, script->text.len);
}

static const char *numkeys_problem(const struct kw_arg *numkeys, bool is_function) {
    long long count = 0;
    if (!kw_arg_int(numkeys, &count))
        return is_function ? "Bad number of keys provided" : "value is not an integer or out of range";
    if (count < 0) return "Number of keys can't be negative";
    return "Number of keys can't be greater than number of args";
}

/* Returns true if the script has a shebang, and that lacks the flag no-writes. */
static bool declares_writes(const struct kw_arg *text) {
    return kw_shebang_skip(text->data, text->len) && !kw_shebang_declares_no_writes(text->data, text->len);
}

/* Writes the error, if any, that Redis would return before running the script. The checks have the same order. */
static void check_call(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                       const struct kw_script *script, struct kw_str *error) {
    bool is_function = kw_name_rule(cmd) == KW_NAMES_FUNCTION;
    if (is_function && !script) {
        kw_str_resp_error(error, "ERR Function not found");
    } else if (!kw_script_calls_numkeys_is_valid(&argv[2], argc)) {
        kw_str_resp_error(error, "ERR %s", numkeys_problem(&argv[2], is_function));
    } else if (!script) {
        kw_str_resp_error(error, "%s", KW_NOSCRIPT_ERROR);
    } else if (!kw_shebang_check(script->text.data, script->text.len, error)) {
        return;
    } else if (cmd->flags & KW_CMD_READONLY && declares_writes(&script->text)) {
        kw_str_resp_error(error, "ERR Can not execute a script with write flag using *_ro command.");
    }
}

static bool needs_memory(const struct kw_script *script, bool read_only) {
    return !read_only && !kw_shebang_has_flag(script->text.data, script->text.len, "allow-oom");
}

/* Returns the prefix of a key pattern such as ~app:*, or nothing if it could also begin another key's stored name. */
static struct kw_arg readable_prefix(const struct kw_acl_item *pattern) {
    size_t len = strcspn(pattern->text, "*?[\\{<");
    bool is_prefix = pattern->value & KW_ACCESS_READ && strcmp(pattern->text + len, "*") == 0;
    return (struct kw_arg){pattern->text, is_prefix ? len : 0};
}

/* Returns the prefix of a readable pattern that covers `key`, or else of the first one, or else nothing. */
static struct kw_arg choose_prefix(const struct kw_acl_list *patterns, struct kw_arg key) {
    struct kw_arg best = {0};
    for (size_t i = 0; i < patterns->count; i++) {
        struct kw_arg prefix = readable_prefix(&patterns->items[i]);
        if (prefix.len == 0) continue;
        bool covers_key = key.len >= prefix.len && memcmp(key.data, prefix.data, prefix.len) == 0;
        if (covers_key || best.len == 0) best = prefix;
    }
    return best;
}

/*
 * A loop locks and reads the keys that it expects next, and the node does not know the user. Appends a prefix of stored
 * names that the user may all read, preferably one of the script's first key. Appends nothing if any key is allowed.
 */
static void append_prefetch_prefix(const struct kw_session *session, struct kw_arg first_key, struct kw_str *out) {
    const struct kw_user *user = session->user;
    if (!user->restricts_scripts || (user->selectors[0].all_keys && !user->limits_databases)) return;
    const struct kw_namespace *ns = kw_namespace_get(session->pipeline.database);
    size_t tag_len = ns ? ns->tag_len : 0;
    struct kw_arg name = {0}; /* without the tag of its database */
    if (first_key.data && first_key.len > tag_len)
        name = (struct kw_arg){first_key.data + tag_len, first_key.len - tag_len};
    struct kw_arg best = choose_prefix(&user->selectors[0].keys, name);
    if (best.len > 0)
        kw_namespace_append_stored(ns, &best, out);
    else
        kw_str_append_text(out, "keyway:{"); /* reserved, so no key is prefetched */
}

/* `args` starts with a valid numkeys. */
static void note_queue_uses(struct kw_txn_program *program, const struct kw_script_facts *facts,
                            const struct kw_arg *args) {
    long long key_count = 0;
    (void)kw_arg_int(&args[0], &key_count);
    for (size_t i = 0; i < (size_t)key_count; i++)
        kw_txn_program_note_queue_use(program, args[1 + i], kw_script_facts_queue_use(facts, i));
}

/*
 * The client may have selected another database since it sent the call, so this goes by the stored names. A call
 * without keys has its database's prefix in one of its last two arguments (lua/rewrite/keyspace_preamble.h).
 */
static unsigned database_of_call(const struct kw_arg *args, size_t count, size_t key_count) {
    if (key_count > 0) return kw_namespace_database_of(args[1].data, args[1].len);
    for (size_t at = count - 1; at > 0 && at + 2 >= count; at--) {
        const struct kw_namespace *ns = kw_namespace_of_stored(args[at].data, args[at].len);
        if (ns && ns->spread && args[at].len == ns->tag_len) return ns->database;
    }
    return 0;
}

/* `args` starts with a valid numkeys. */
static bool may_be_refused_late(struct kw_script *script, const struct kw_arg *args, size_t count) {
    long long number = 0;
    (void)kw_arg_int(&args[0], &number);
    size_t key_count = (size_t)number;
    return kw_script_refusal_applies(kw_script_client_refusal(script), database_of_call(args, count, key_count),
                                     args + 1 + key_count, count - 1 - key_count);
}

static void add_script(struct kw_worker *worker, struct kw_txn_job *job, struct kw_script *script, bool read_only,
                       const struct kw_arg *args, size_t count) {
    struct kw_txn_program *program = &job->program;
    unsigned flags = kw_script_get_facts(script)->flags, client_flags = kw_script_client_flags(script);
    /* A shard channel is locked like an undeclared key. */
    bool is_open = client_flags & (KW_SCRIPT_UNDECLARED_KEYS | KW_SCRIPT_NAMES_SPUBLISH);
    job->expects_reads = (job->expects_reads || program->source_count == 0) && !(flags & KW_SCRIPT_NAMES_WRITE);
    program->is_open |= is_open;
    program->has_undeclared |= is_open || flags & KW_SCRIPT_UNDECLARED_KEYS;
    job->is_node_wide |= (flags & KW_SCRIPT_NODE_WIDE) != 0;
    job->may_publish |= (flags & (KW_SCRIPT_NAMES_PUBLISH | KW_SCRIPT_NAMES_SPUBLISH | KW_SCRIPT_COMPUTED_CALLS)) != 0;
    if (flags & KW_SCRIPT_RANDOMSEED) job->client->plan.flags |= KW_REQF_SETS_SEED;
    program->needs_memory |= needs_memory(script, read_only);
    if (program->source_count == 0) {
        program->runtime = kw_script_runtime(worker->scripts.cache, script);
        job->embedded = kw_script_retain(script);
    }
    kw_txn_program_add_script(program, (struct kw_arg){script->name, KW_SHA1_HEX}, &script->text, read_only, args,
                              count);
    note_queue_uses(program, kw_script_get_facts(script), args);
    if (program->prefetch_prefix.len == 0)
        append_prefetch_prefix(kw_session_of(job->client->pipeline), kw_txn_program_first_key(program),
                               &program->prefetch_prefix);
    if (!is_open) return;
    if (!read_only && may_be_refused_late(script, args, count)) {
        job->token_refusal =
            "ERR The script contains a call that Keyway does not support, such as MOVE or a SELECT of another "
            "database, and this run could not be undone at that call. Nothing was changed. Remove the call, even if "
            "it never runs.";
    }
    const struct kw_script_reach *reach = kw_script_profile_reach(&script->profile, kw_txn_program_first_key(program));
    job->takes_token |= kw_script_profile_needs_token(reach);
}

/*
 * Wraps a script that may leave its slot but is not expected to. Writes the hop's call to `frame`, to be forwarded
 * like any other command with KW_REQF_WRAPPED_SCRIPT. Returns false if the script needs a coordinator.
 */
static bool wrap_script(const struct kw_call *call, unsigned slot, struct kw_str *frame) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    if (!kw_command_runs_script(call->cmd)) return false;
    struct kw_script *script = script_of_call(worker->scripts.cache, call->cmd, call->argv[1]);
    if (!script) return false;
    if (!kw_script_profile_tries_forwarding(kw_script_profile_reach(&script->profile, call->argv[3]))) return false;
    if (kw_key_locks_lack_module(worker)) return false;
    if (!worker->server->may_lock_known) return false; /* a coordinator waits for that before the first write */
    if (session->pipeline.tracking && !kw_command_accepts_newer()) return false; /* it would track only the first key */
    check_call(call->cmd, call->argv, call->argc, script, frame);
    if (frame->len) return false;
    const struct kw_txn_script *runtime = kw_script_runtime(worker->scripts.cache, script);
    if (!runtime) return false;
    bool read_only = is_read_only_call(call->cmd, script);
    const char *verb = read_only ? "EVALSHA_RO" : "EVALSHA";
    char name[KW_TXN_NAME_SIZE];
    kw_txn_setup_name(worker, kw_durable_resolve(worker, call->durability, session->pipeline.durability), name);
    const struct kw_txn_forwarded request = {.name = name,
                                             .sha1 = script->name,
                                             .slot = slot,
                                             .resp = kw_session_resp(session),
                                             .max_bytes = kw_server_limits(worker->server)->cross_slot_max_bytes,
                                             .read_only = read_only,
                                             .in_database_0 =
                                                 !kw_namespace_database_of(call->argv[3].data, call->argv[3].len),
                                             .can_lock = !read_only && worker->server->may_lock,
                                             .needs_memory = needs_memory(script, read_only)};
    kw_str_resp_array(frame, KW_WRAPPED_CALL_ARG + call->argc);
    kw_str_resp_text(frame, verb);
    kw_str_resp_bulk(frame, runtime->sha1, KW_SHA1_HEX);
    kw_str_resp_count(frame, 1);
    kw_str_resp_bulk(frame, call->argv[3].data, call->argv[3].len);
    kw_txn_step_append_forwarded(frame, &request);
    kw_str_resp_text(frame, verb);
    kw_str_resp_bulk(frame, script->name, KW_SHA1_HEX);
    kw_resp_command_append_args(frame, call->argv + 2, call->argc - 2);
    return true;
}

/* A script can return any error, but does not know the name of its transaction. */
static bool asks_for_coordinator(struct kw_arg error, struct kw_arg name) {
    static const char code[] = "-KWRESTART ";
    if (!kw_starts_with(error.data, error.len, code) || error.len < strlen(code) + strlen("\r\n")) return false;
    return kw_arg_same((struct kw_arg){error.data + strlen(code), error.len - strlen(code) - strlen("\r\n")}, name);
}

/* The request stays in its pipeline as if it were parked, so that later requests for its slot wait for it. */
static void submit_to_scheduler(struct kw_request *req, struct kw_txn_job *job) {
    struct kw_worker *worker = req->pipeline->worker;
    req->pipeline->held_bytes -= req->reply.bytes;
    kw_outq_clear(&req->reply, worker->pool);
    req->plan.flags |= KW_REQF_LOCAL;
    kw_order_retry_delegate(req);
    kw_txn_job_start(worker, job);
}

bool kw_cross_slot_resume_script(struct kw_request *req, const char *error, size_t len) {
    struct kw_worker *worker = req->pipeline->worker;
    if (len < 4 || memcmp(error, "-KW", 3) != 0) return false;
    struct kw_arg *argv = NULL;
    struct kw_arg frame = {req->frame.chunk->data + req->frame.off, req->frame.len};
    size_t argc = kw_request_parser_next_argv(&frame, &argv);
    const struct kw_arg *call = argv + KW_WRAPPED_CALL_ARG;
    struct kw_txn_job job = {.program.resp = kw_request_resp(req), .client = req};
    bool restarts =
        asks_for_coordinator((struct kw_arg){error, len}, kw_txn_step_forwarded_name(argv[WRAPPED_REQUEST_ARG]));
    struct kw_script *script = kw_script_of_digest(worker->scripts.cache, call[1]); /* it may have been flushed */
    if (!script->text.data && !kw_script_is_loaded(worker->scripts.cache, script)) script = NULL;
    bool resumes = script && restarts;
    if (resumes) {
        add_script(worker, &job, script, kw_arg_is(&call[0], "EVALSHA_RO"), call + 2, argc - KW_WRAPPED_CALL_ARG - 2);
        submit_to_scheduler(req, &job);
    } else if (restarts) {
        kw_request_reply_error(worker, req, "%s", KW_NOSCRIPT_ERROR);
    }
    kw_free(argv);
    return resumes;
}

/* ---- Commands and transactions */

static void add_command(struct kw_worker *worker, struct kw_txn_job *job, const struct kw_command *cmd,
                        const struct kw_arg *argv, size_t argc) {
    struct kw_script *script = kw_command_runs_script(cmd) ? script_of_call(worker->scripts.cache, cmd, argv[1]) : NULL;
    struct kw_str reply = {0};
    if (kw_command_runs_script(cmd)) check_call(cmd, argv, argc, script, &reply);
    job->client->plan.flags |= kw_order_push_flags(cmd, script ? kw_script_get_facts(script)->flags : 0);
    if (is_no_op(cmd)) kw_str_resp_simple(&reply, "OK");
    if (reply.len) {
        kw_txn_program_add_reply(&job->program, &(struct kw_arg){reply.data, reply.len});
    } else if (script) {
        add_script(worker, job, script, is_read_only_call(cmd, script), argv + 2, argc - 2);
    } else {
        kw_txn_program_add_command(&job->program, cmd, argv, argc);
        job->may_publish |= cmd->serving->how == KW_SERVE_PUBLISH;
        job->takes_token |= kw_command_has_sort_patterns(cmd, argv, argc);
    }
    kw_str_deinit(&reply);
}

static struct kw_request *new_request(struct kw_session *session, const struct kw_command *cmd,
                                      struct kw_durability durability) {
    struct kw_request *req = kw_request_new(session->worker);
    req->plan.cmd = cmd;
    req->plan.flags |= KW_REQF_LOCAL;
    req->start_us = kw_worker_now_us(session->worker);
    req->plan.durability = durability;
    kw_request_enqueue(&session->pipeline, req);
    if (session->pipeline.ns) kw_reply_names_mark(req, session->pipeline.ns);
    return req;
}

/* Keeps a copy of the command in the request, for SLOWLOG, for replays and for restoring the key names in the reply. */
static void save_command(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc) {
    struct kw_str frame = {0};
    kw_resp_command_argv(&frame, argv, argc);
    if (kw_request_copy_frame(worker, req, frame.data, frame.len)) req->delivery.closes_client = true;
    kw_str_deinit(&frame);
}

/* Starts a command that kw_cross_slot_accepts() allowed. Its arguments must be contiguous. */
static void begin_command(const struct kw_call *call) {
    struct kw_session *session = call->session;
    struct kw_str error = {0};
    if (kw_request_size_rejects_cross_slot(call, &error)) {
        kw_admission_reject(session, call->cmd, &error);
        kw_str_deinit(&error);
        return;
    }
    if (kw_txn_wait_parser_try_start(call)) return;
    if (session->pipeline.tracking) kw_tracking_probe_command(session, call->cmd, call->argv, call->argc);
    struct kw_txn_job job = {.program.resp = kw_session_resp(session),
                             .client = new_request(session, call->cmd, call->durability)};
    save_command(session->worker, job.client, call->argv, call->argc);
    kw_dispatch_keep_if_rewritten(call, job.client);
    add_command(session->worker, &job, call->cmd, call->argv, call->argc);
    if (kw_command_runs_script(call->cmd)) { /* for KEYWAY SCRIPTS */
        job.client->plan.flags |= KW_REQF_SCRIPT;
        job.client->plan.script = kw_script_retain(call->script);
        job.client->attempt.sent_us = job.client->start_us;
        job.client->plan.slot = (int16_t)job.program.commands[0].slot;
    }
    kw_txn_pipeline_enqueue(&job);
}

void kw_cross_slot_run_copy(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                            size_t argc, const struct kw_str *call, struct kw_durability durability) {
    struct kw_txn_job job = {.program.resp = kw_session_resp(session), .client = new_request(session, cmd, durability)};
    struct kw_arg rest = {call->data, call->len}, *call_argv = NULL;
    size_t count = kw_request_parser_next_argv(&rest, &call_argv);
    save_command(session->worker, job.client, argv, argc);
    add_command(session->worker, &job, kw_command_resolve(call_argv, count), call_argv, count);
    kw_free(call_argv);
    kw_txn_pipeline_enqueue(&job);
}

void kw_cross_slot_exec(struct kw_session *session, const struct kw_command *cmd, const struct kw_str *frames,
                        unsigned count, struct kw_durability durability) {
    if (session->pipeline.tracking && !kw_watch_is_open(&session->pipeline))
        kw_tracking_probe_transaction(session, (struct kw_arg){frames->data, frames->len});
    struct kw_txn_job job = {.program = {.resp = kw_session_resp(session), .is_multi = true},
                             .client = new_request(session, cmd, durability)};
    struct kw_arg rest = {frames->data, frames->len}, *argv = NULL;
    job.client->plan.skipped_replies = count + 1;
    kw_transaction_move_kept(session, job.client);
    /* Keep the commands, for a replay and to restore the key names in their replies. */
    if (kw_request_copy_frame(session->worker, job.client, frames->data, frames->len))
        job.client->delivery.closes_client = true;
    if (kw_watch_is_lost(&session->pipeline)) {
        kw_watch_renewal_start(job.client);
        return;
    }
    (void)kw_request_parser_next_argv(&rest, &argv); /* MULTI */
    for (size_t argc; (argc = kw_request_parser_next_argv(&rest, &argv));) {
        add_command(session->worker, &job, kw_command_resolve(argv, argc), argv, argc);
    }
    kw_free(argv);
    struct kw_str watched = {0};
    (void)kw_watch_append_names(&session->pipeline, &watched);
    struct kw_resp_reader keys = kw_resp_reader_over(watched.len ? watched.data : "", watched.len);
    while (kw_resp_peek(&keys)) {
        struct kw_arg key = kw_resp_take_string(&keys);
        if (!kw_namespace_is_internal(key.data, key.len)) (void)kw_txn_program_add_key(&job.program, key);
    }
    kw_str_deinit(&watched);
    job.watches = kw_watch_take_set(&session->pipeline);
    kw_txn_pipeline_enqueue(&job);
}

/* ---- WATCH */

bool kw_cross_slot_record_watch(struct kw_session *session, const struct kw_arg *argv, size_t argc,
                                const struct kw_plan *plan) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (!kw_watch_is_open(pipeline)) kw_session_cold(session)->pipeline.watch_since_us = kw_clock_us();
    if (plan->cross_slot || kw_watch_spans_slots(pipeline) ||
        (kw_watch_is_active(pipeline) && kw_watch_slot(pipeline) != plan->slot))
        return true;
    if (!kw_watch_is_active(pipeline)) kw_watch_release(&session->pipeline); /* the names of a WATCH that has failed */
    kw_resp_command_append_args(&kw_session_cold(session)->pipeline.watched, argv + 1, argc - 1);
    return false;
}

static void add_keys_of_commands(struct kw_txn_program *set, const struct kw_str *frames) {
    struct kw_arg rest = {frames->data, frames->len}, *argv = NULL;
    for (size_t argc; (argc = kw_request_parser_next_argv(&rest, &argv));) {
        const struct kw_command *cmd = kw_command_resolve(argv, argc);
        struct kw_key_positions keys;
        kw_command_keys_init(&keys);
        if (cmd) (void)kw_command_keys(cmd, argv, argc, &keys);
        for (unsigned i = 0; i < keys.count; i++) (void)kw_txn_program_add_key(set, argv[keys.pos[i]]);
        kw_command_keys_deinit(&keys);
    }
    kw_free(argv);
}

/*
 * The client may have seen a transaction on its home shard that has yet to write a watched key. A node rejects EXEC
 * only for the keys that its commands use, so a read of the other watched keys goes first.
 */
void kw_cross_slot_await_watched(struct kw_session *session, const struct kw_str *frames) {
    const struct kw_str *watched = &session->pipeline.cold->watched;
    if (!session->worker->server->may_lock || kw_watch_is_lost(&session->pipeline)) return;
    struct kw_txn_program used = {0};
    struct kw_str unused = {0};
    size_t count = 0;
    add_keys_of_commands(&used, frames);
    for (struct kw_resp_reader keys = kw_resp_reader_over(watched->data, watched->len); kw_resp_peek(&keys);) {
        struct kw_arg key = kw_resp_take_string(&keys);
        if (kw_namespace_is_internal(key.data, key.len) || kw_txn_program_find_key(&used, key)) continue;
        kw_str_resp_bulk(&unused, key.data, key.len);
        count++;
    }
    if (count > 0) kw_handler_send_silent(session, kw_watch_slot(&session->pipeline), "EXISTS", &unused, count);
    kw_str_deinit(&unused);
    kw_txn_program_deinit(&used);
}

struct pending_watch {
    struct kw_worker *worker;
    struct kw_request *req;
};

/* WATCH fails only at a connection limit. If a node could not watch a key in time, EXEC returns null. */
static void on_watching(void *ctx, bool unchanged) {
    struct pending_watch *pending = ctx;
    struct kw_str reply = {0};
    const char *error = NULL;
    for (const struct kw_node *node = pending->worker->nodes; node && !unchanged && !error; node = node->next)
        error = kw_link_login_refusal(node, true);
    kw_str_printf(&reply, "%c%s\r\n", error ? '-' : '+', error ? error : "OK");
    kw_async_finish(pending->worker, pending->req, &reply);
    kw_str_deinit(&reply);
    kw_free(pending);
}

static void begin_watch(const struct kw_call *call) {
    struct kw_session *session = call->session;
    struct pending_watch *pending = kw_malloc(sizeof(*pending));
    (void)kw_session_cold(session);
    struct kw_watch_set *set = kw_watch_widen(&session->pipeline);
    for (size_t i = 1; i < call->argc; i++) kw_watch_set_add(set, &call->argv[i]);
    *pending = (struct pending_watch){session->worker, new_request(session, call->cmd, (struct kw_durability){0})};
    kw_async_begin(session->worker, pending->req);
    kw_request_enqueue_add_flags(pending->req, KW_REQF_STEPS);
    kw_watch_set_establish(set, pending->req->start_us, on_watching, pending);
}

/* ---- Stages of dispatch */

/* Starts a cross-slot operation. One that cannot wait in the pipeline first waits for all earlier commands. */
static bool run(const struct kw_call *call, void (*begin)(const struct kw_call *call)) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    kw_str_clear(&worker->scratch);
    if (kw_reserved_keys_reject_unplanned(session, call->cmd, call->argv, call->argc, &worker->scratch)) {
        kw_admission_reject(session, call->cmd, &worker->scratch);
        return true;
    }
    bool holds_client = begin == begin_watch || call->cmd->serving->how == KW_SERVE_BLOCKING;
    /* A blocking XREAD waits in the pipeline, behind the lookups of its `$`. */
    bool follows_lookups =
        strcmp(call->cmd->name, "xread") == 0 && kw_xread_command_blocks(call->cmd, call->argv, call->argc);
    if (holds_client && !follows_lookups && kw_order_gate_awaits_earlier(&session->pipeline)) return false;
    begin(call);
    return true;
}

bool kw_cross_slot_run_leaving(const struct kw_call *call, int slot) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    struct kw_str *frame = &worker->scratch;
    kw_str_clear(frame);
    if (slot < 0 || !wrap_script(call, (unsigned)slot, frame)) return run(call, begin_command);
    struct kw_request *req = kw_dispatch_enqueue(session, call->cmd, slot);
    kw_dispatch_keep_if_rewritten(call, req);
    req->plan.flags |= KW_REQF_WRAPPED_SCRIPT | kw_order_push_flags(call->cmd, call->plan.flags);
    if (call->plan.flags & KW_SCRIPT_RANDOMSEED) req->plan.flags |= KW_REQF_SETS_SEED;
    req->plan.flags |= KW_REQF_EVALSHA;
    req->plan.script = kw_script_retain(call->script);
    req->plan.script_sequence = kw_script_registry_sequence(worker->server->scripts);
    req->plan.durability = call->durability;
    if (session->pipeline.ns) kw_reply_names_mark(req, session->pipeline.ns);
    kw_dispatch_send(session, req, frame);
    return true;
}

bool kw_cross_slot_run_or_reject(const struct kw_call *call, const struct kw_plan *plan) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    struct kw_worker *worker = session->worker;
    kw_str_clear(&worker->scratch);
    if (kw_handler_rejects_cluster_command(session, cmd, &worker->scratch)) {
        /* The error is already in worker->scratch. */
    } else if (plan->kind == KW_PLAN_SPLIT || plan->cross_slot) {
        if (kw_cross_slot_accepts(cmd, &worker->scratch)) return run(call, begin_command);
    } else {
        kw_reply_names_clean(session->pipeline.ns, plan->error, &worker->scratch);
    }
    kw_admission_reject(session, cmd, &worker->scratch);
    return true;
}

bool kw_cross_slot_run_watch(struct kw_call *call) {
    return run(call, begin_watch);
}

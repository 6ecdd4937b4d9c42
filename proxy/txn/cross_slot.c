/* Builds engine jobs from cross-slot commands, scripts, EXEC and WATCH. Wrapped scripts: see step_forwarded.lua. */
#include "proxy/txn/cross_slot.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/command.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/planner.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "cluster/txn/advice.h"
#include "cluster/txn/streams.h"
#include "lua/library/library.h"
#include "lua/registry/calls.h"
#include "lua/registry/functions.h"
#include "lua/registry/profile.h"
#include "lua/registry/scripts.h"
#include "lua/registry/stats.h"
#include "lua/rewrite/acl_preamble.h"
#include "lua/rewrite/analysis.h"
#include "lua/rewrite/database_scripts.h"
#include "lua/rewrite/keyspace_preamble.h"
#include "lua/rewrite/shebang.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/complete.h"
#include "proxy/request/current_script.h"
#include "proxy/request/names.h"
#include "proxy/request/send.h"
#include "proxy/request/visit.h"
#include "proxy/request/watch.h"
#include "proxy/request/watch_set.h"
#include "proxy/session/session.h"
#include "proxy/settings.h"
#include "proxy/txn/engine.h"
#include "proxy/txn/multi.h"

enum {
    WRAPPED_NAME_ARG = 6,          /* the transaction's name in the call of a wrapped script */
    SAVED_COMMAND_MAX = 16 * 1024, /* bytes; SLOWLOG shows only the name of a larger command */
};

bool kw_cross_slot_is_on(const struct kw_session *session) {
    return kw_server_limits(session->worker->server)->cross_slot;
}

static bool is_script(const struct kw_command *cmd) {
    return kw_name_rule_runs_script(kw_name_rule(cmd));
}

/* UNWATCH has nothing to do inside MULTI. */
static bool is_no_op(const struct kw_command *cmd) {
    return cmd->traits & KW_TRAIT_MULTI_NODE && cmd->flags & KW_CMD_NOSCRIPT;
}

bool kw_cross_slot_accepts(const struct kw_session *session, const struct kw_command *cmd, struct kw_str *error) {
    bool blocks = cmd->serving->how == KW_SERVE_BLOCKING;
    if (!kw_cross_slot_is_on(session)) return false;
    if (is_script(cmd) || is_no_op(cmd) || (kw_client_user_allows(cmd) && (blocks || !(cmd->flags & KW_CMD_NOSCRIPT))))
        return true;
    kw_str_resp_error(error,
                      "CROSSSLOT Keys in request don't hash to the same slot, and '%s' cannot run in a cross-slot "
                      "transaction. Give the keys a common hash tag.",
                      cmd->name);
    return false;
}

void kw_cross_slot_record_rejected(const struct kw_session *session, const struct kw_arg *argv,
                                   const struct kw_plan *plan) {
    struct kw_advice_sample sample = {0};
    for (unsigned i = 0; i < plan->key_count; i++) kw_advice_sample_add(&sample, &argv[plan->keys[i]]);
    kw_advice_record(session->worker->server->advice, &sample);
}

/* ---- Scripts */

/*
 * The built-in functions use only their declared keys. With a hash tag, a function's other keys are assumed to have the
 * same tag, but a command such as FLUSHDB still needs all shards, and must not reach other databases' keys.
 */
static bool function_may_leave_slot(const struct kw_script_stat *use, const struct kw_arg *first_key) {
    if (kw_library_has(&(struct kw_arg){use->name, strlen(use->name)})) return false;
    bool tagged = first_key && kw_slot_has_tag(first_key->data, first_key->len);
    return use->analysis & (tagged ? KW_ANALYSIS_NODE_WIDE : KW_ANALYSIS_UNDECLARED_KEYS);
}

static bool has_text(struct kw_worker *worker, const struct kw_script_stat *use) {
    struct kw_scripts *scripts = worker->server->scripts;
    return use->known == kw_scripts_changes(scripts) || kw_scripts_touch(scripts, use->name);
}

/* Analyzes a script without its preambles. */
static unsigned analyze_client_text(struct kw_arg text) {
    struct kw_str unmapped = {0}, unchecked = {0};
    if (kw_keyspace_preamble_remove(text.data, text.len, &unmapped))
        text = (struct kw_arg){unmapped.data, unmapped.len};
    text = kw_acl_preamble_remove(text, &unchecked);
    unsigned traits = kw_script_analyze(text.data, text.len, false);
    kw_str_deinit(&unmapped);
    kw_str_deinit(&unchecked);
    return traits;
}

/* Returns true if the script names SPUBLISH, or may take that name from its arguments. */
static bool may_call_spublish(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                              size_t argc) {
    unsigned traits = kw_current_script_analyze(session->worker);
    bool is_queued_text = session->transaction && !session->worker->scripts.use && cmd->traits & KW_TRAIT_SCRIPT_TEXT &&
                          argv[1].data && !kw_db_script_args_start(argv, argc);
    if (is_queued_text ? kw_script_names_spublish(argv[1].data, argv[1].len) : traits & KW_ANALYSIS_SPUBLISH)
        return true;
    for (size_t i = 3; (is_queued_text || traits & KW_ANALYSIS_NODE_WIDE) && i < argc; i++) {
        if (kw_arg_is(&argv[i], "spublish")) return true;
    }
    return false;
}

__attribute__((noinline)) static bool may_leave_slot(struct kw_session *session, const struct kw_command *cmd,
                                                     const struct kw_arg *argv, size_t argc,
                                                     const struct kw_plan *plan) {
    struct kw_worker *worker = session->worker;
    const struct kw_namespace *ns = session->pipeline.ns ? kw_namespace_get(session->pipeline.ns) : NULL;
    if (!kw_cross_slot_is_on(session)) return false;
    if (worker->topology ? worker->topology->standalone : !worker->server->meta_sync) return false;
    if (!is_script(cmd)) return !ns && kw_command_has_sort_patterns(cmd, argv, argc);
    /* A shard channel keeps its name, so its slot is not that of the database or of a declared key. */
    if (ns && may_call_spublish(session, cmd, argv, argc)) return kw_script_numkeys_is_valid(&argv[2], argc);
    if (ns && kw_namespace_is_single_slot(ns)) return false;
    /* Where names are mapped, a SORT with patterns has been rewritten as a script. */
    size_t cmd_index = ns ? kw_db_script_args_start(argv, argc) : 0;
    if (cmd_index && (kw_arg_is(&argv[cmd_index], "sort") || kw_arg_is(&argv[cmd_index], "sort_ro"))) return true;
    const struct kw_arg *first_key = plan->slot >= 0 ? &argv[3] : NULL;
    const struct kw_script_stat *use =
        worker->scripts.uses ? kw_script_stat_deref(worker->scripts.uses, worker->scripts.use) : NULL;
    unsigned traits;
    if (use && use->function) { /* even if it has been rewritten as a script */
        traits = function_may_leave_slot(use, first_key) ? KW_ANALYSIS_UNDECLARED_KEYS : 0;
    } else if (use && has_text(worker, use)) {
        traits = kw_current_script_analyze(worker);
    } else if ((use || session->transaction) && cmd->traits & KW_TRAIT_SCRIPT_TEXT && argv[1].data) {
        traits = analyze_client_text(argv[1]); /* a queued text is not registered yet */
    } else {
        return false; /* an internal script, one cached only on the node, or an invalid call */
    }
    return traits & KW_ANALYSIS_UNDECLARED_KEYS && kw_script_numkeys_is_valid(&argv[2], argc);
}

/* Fast path: most calls are to a script that is already known to use only its declared keys. */
bool kw_cross_slot_may_leave_slot(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                                  size_t argc, const struct kw_plan *plan) {
    struct kw_worker *worker = session->worker;
    const struct kw_script_stat *use =
        worker->scripts.uses ? kw_script_stat_deref(worker->scripts.uses, worker->scripts.use) : NULL;
    if (use && cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST) && !use->function && use->analysis &&
        !(use->analysis & (KW_ANALYSIS_UNDECLARED_KEYS | KW_ANALYSIS_SPUBLISH)))
        return false;
    return may_leave_slot(session, cmd, argv, argc, plan);
}

/* Returns NULL if there is no such script or function. */
static struct kw_script_profile *profile_of_call(struct kw_worker *worker, const struct kw_command *cmd,
                                                 struct kw_arg script_arg) {
    struct kw_script_profiles *profiles = kw_txn_engine_profiles(worker);
    struct kw_scripts *scripts = worker->server->scripts;
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT) return kw_script_profile_of_text(profiles, scripts, &script_arg);
    if (kw_name_rule(cmd) == KW_NAMES_FUNCTION)
        script_arg = (struct kw_arg){kw_functions_script(worker->scripts.functions, &script_arg, scripts), KW_SHA1_HEX};
    return script_arg.data ? kw_script_profile_of_digest(profiles, scripts, &script_arg) : NULL;
}

static bool is_read_only_call(const struct kw_command *cmd, const struct kw_script_profile *profile) {
    return cmd->flags & KW_CMD_READONLY || kw_script_declares_no_writes(profile->source.data, profile->source.len);
}

/* Writes the error, if any, that Redis would return before running the script. */
static void check_call(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                       const struct kw_script_profile *profile, struct kw_str *error) {
    long long count = 0;
    if (!kw_script_numkeys_is_valid(&argv[2], argc)) {
        kw_str_resp_error(error, "ERR %s",
                          !kw_arg_int(&argv[2], &count) ? "value is not an integer or out of range"
                          : count < 0                   ? "Number of keys can't be negative"
                                                        : "Number of keys can't be greater than number of args");
    } else if (!profile) {
        kw_str_resp_error(error, "%s",
                          kw_name_rule(cmd) == KW_NAMES_FUNCTION ? "ERR Function not found"
                                                                 : "NOSCRIPT No matching script. Please use EVAL.");
    } else if (kw_script_check_shebang(profile->source.data, profile->source.len, error) &&
               kw_script_skip_shebang(profile->source.data, profile->source.len) && cmd->flags & KW_CMD_READONLY &&
               !kw_script_declares_no_writes(profile->source.data, profile->source.len)) {
        kw_str_resp_error(error, "ERR Can not execute a script with write flag using *_ro command.");
    }
}

static void add_script(struct kw_worker *worker, struct kw_txn_job *job, struct kw_script_profile *profile,
                       bool read_only, const struct kw_arg *args, size_t count) {
    struct kw_txn_program *program = &job->program;
    bool may_leave_slots = profile->analysis & KW_ANALYSIS_UNDECLARED_KEYS;
    job->expects_reads = (job->expects_reads || program->source_count == 0) && !profile->mentions_writes;
    program->has_undeclared |= may_leave_slots;
    job->client->sets_seed |= (profile->analysis & KW_ANALYSIS_RANDOMSEED) != 0;
    program->needs_memory |= !read_only && !kw_script_has_flag(profile->source.data, profile->source.len, "allow-oom");
    if (program->source_count == 0) {
        program->runtime = kw_txn_script_retain(
            kw_script_profile_runtime(kw_txn_engine_profiles(worker), profile, worker->server->scripts));
    }
    kw_txn_program_add_script(program, profile->sha1, &(struct kw_arg){profile->source.data, profile->source.len},
                              read_only, args, count);
    if (!may_leave_slots) return;
    const struct kw_script_reach *reach = kw_script_profile_reach(profile, kw_txn_program_first_key(program));
    job->takes_token |= kw_script_reach_needs_token(reach, kw_worker_now_us(worker));
    if (job->token_levels < kw_script_reach_token_levels(reach))
        job->token_levels = kw_script_reach_token_levels(reach);
}

bool kw_cross_slot_wrap_script(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                               size_t argc, unsigned slot, struct kw_str *frame) {
    struct kw_worker *worker = session->worker;
    struct kw_script_profile *profile = is_script(cmd) ? profile_of_call(worker, cmd, argv[1]) : NULL;
    char name[KW_TXN_NAME_SIZE] = "";
    if (!profile || kw_script_reach_needs_token(kw_script_profile_reach(profile, argv[3]), kw_worker_now_us(worker)))
        return false;
    if (!worker->server->may_lock_known) return false; /* a coordinator waits for that before the first write */
    if (session->pipeline.tracking && !kw_command_accepts_newer()) return false; /* it would track only the first key */
    check_call(cmd, argv, argc, profile, frame);
    if (frame->len) return false;
    const struct kw_txn_script *runtime =
        kw_script_profile_runtime(kw_txn_engine_profiles(worker), profile, worker->server->scripts);
    bool read_only = is_read_only_call(cmd, profile);
    const char *verb = read_only ? "EVALSHA_RO" : "EVALSHA";
    if (!read_only && kw_txn_engine_can_lock(worker))
        kw_txn_engine_new_name(worker, worker->keyspace.names_durable, name);
    kw_str_resp_array(frame, KW_WRAPPED_CALL_ARG + argc);
    kw_str_resp_text(frame, verb);
    kw_str_resp_bulk(frame, runtime->sha1, KW_SHA1_HEX);
    kw_str_resp_count(frame, 1);
    kw_str_resp_bulk(frame, argv[3].data, argv[3].len);
    kw_txn_append_slot(frame, slot);
    kw_str_resp_count(frame, (unsigned)kw_session_resp(session));
    kw_str_resp_text(frame, name);
    kw_str_resp_count(frame, (unsigned long long)kw_server_limits(worker->server)->cross_slot_max_bytes);
    kw_str_resp_text(frame, verb);
    kw_str_resp_bulk(frame, profile->sha1, KW_SHA1_HEX);
    for (size_t i = 2; i < argc; i++) kw_str_resp_bulk(frame, argv[i].data, argv[i].len);
    return true;
}

/* The runtime echoes the script's digest and the transaction's name, so its error differs from a script's own. */
static bool is_restart(const struct kw_arg *line, const struct kw_arg *sha1, const struct kw_arg *name) {
    char expected[sizeof("-KWRESTART ") + KW_SHA1_HEX + KW_TXN_NAME_SIZE];
    int len = snprintf(expected, sizeof(expected), "-KWRESTART %.*s%.*s", (int)sha1->len, sha1->data, (int)name->len,
                       name->data);
    return line->len == (size_t)len && memcmp(line->data, expected, line->len) == 0;
}

/* A script can return any error. If it guesses its own transaction's name, the coordinator finds no record. */
static bool parse_suspension(const struct kw_arg *line, const struct kw_arg *name, struct kw_arg *id) {
    static const char prefix[] = "-KWSUSPENDED ";
    const size_t skip = sizeof(prefix) - 1;
    if (line->len <= skip + name->len || name->len == 0 || memcmp(line->data, prefix, skip) != 0) return false;
    *id = (struct kw_arg){line->data + skip, line->len - skip};
    return memcmp(line->data + line->len - name->len, name->data, name->len) == 0 && kw_txn_is_id(id);
}

/* The request stays in its pipeline as if it were parked, so that later requests for its slot wait for it. */
static void submit_to_engine(struct kw_request *req, struct kw_txn_job *job) {
    struct kw_worker *worker = req->pipeline->worker;
    req->pipeline->held_bytes -= req->reply.bytes;
    kw_outq_clear(&req->reply, worker->pool);
    req->flags |= KW_REQF_LOCAL;
    kw_request_begin_async(worker, req);
    kw_dispatch_park(req, 0);
    kw_txn_engine_start(worker, job);
}

bool kw_cross_slot_resume_script(struct kw_request *req, const char *error, size_t len) {
    struct kw_worker *worker = req->pipeline->worker;
    struct kw_arg line = {error, len > 2 ? len - 2 : 0}, *argv = NULL;
    if (len < 4 || memcmp(error, "-KW", 3) != 0) return false;
    struct kw_arg frame = {req->frame.chunk->data + req->frame.off, req->frame.len};
    size_t argc = kw_request_next_argv(&frame, &argv);
    const struct kw_arg *call = argv + KW_WRAPPED_CALL_ARG;
    struct kw_txn_job job = {.program.resp = kw_request_resp(req), .client = req};
    bool restarts = is_restart(&line, &call[1], &argv[WRAPPED_NAME_ARG]);
    bool suspended = !restarts && parse_suspension(&line, &argv[WRAPPED_NAME_ARG], &job.resumed_id);
    struct kw_script_profile *profile = kw_script_profile_find(kw_txn_engine_profiles(worker), call[1].data);
    if (!profile)
        profile = kw_script_profile_of_digest(kw_txn_engine_profiles(worker), worker->server->scripts, &call[1]);
    if (profile && (restarts || suspended)) {
        add_script(worker, &job, profile, kw_arg_is(&call[0], "EVALSHA_RO"), call + 2, argc - KW_WRAPPED_CALL_ARG - 2);
        submit_to_engine(req, &job);
    } else if (restarts) {
        kw_request_reply_error(worker, req, "NOSCRIPT No matching script. Please use EVAL.");
    } else if (suspended) {
        kw_request_reply_error(worker, req,
                               "INDOUBT The script was flushed while it was running. It will finish, but its reply is "
                               "lost. Do not repeat it.");
    }
    kw_free(argv);
    return profile && (restarts || suspended);
}

/* ---- Commands and transactions */

static void add_command(struct kw_worker *worker, struct kw_txn_job *job, const struct kw_command *cmd,
                        const struct kw_arg *argv, size_t argc) {
    struct kw_script_profile *profile = is_script(cmd) ? profile_of_call(worker, cmd, argv[1]) : NULL;
    struct kw_str reply = {0};
    if (is_script(cmd)) check_call(cmd, argv, argc, profile, &reply);
    if (is_no_op(cmd)) kw_str_resp_simple(&reply, "OK");
    if (reply.len) {
        kw_txn_program_add_reply(&job->program, &(struct kw_arg){reply.data, reply.len});
    } else if (profile) {
        add_script(worker, job, profile, is_read_only_call(cmd, profile), argv + 2, argc - 2);
    } else {
        kw_txn_program_add_command(&job->program, cmd, argv, argc);
        if (kw_command_has_sort_patterns(cmd, argv, argc)) {
            job->takes_token = true;
            job->token_levels = UINT_MAX;
        }
    }
    kw_str_deinit(&reply);
}

static struct kw_request *new_request(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_request *req = kw_request_new_async(&session->pipeline, cmd);
    req->replicas = session->worker->keyspace.names_durable;
    if (session->pipeline.ns) kw_names_mark(req, session->pipeline.ns);
    session->pipeline.wait_idle = true;
    return req;
}

/* Keeps a copy of the command in the request, for SLOWLOG and for restoring the key names in the reply. */
static void save_command(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc) {
    struct kw_str frame = {0};
    size_t bytes = 0;
    for (size_t i = 0; i < argc; i++) bytes += argv[i].len;
    if (bytes > SAVED_COMMAND_MAX && !req->ns) return;
    kw_resp_command_argv(&frame, argv, argc);
    if (kw_request_copy_frame(worker, req, frame.data, frame.len)) req->flags |= KW_REQF_CLOSE;
    kw_str_deinit(&frame);
}

void kw_cross_slot_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                       size_t argc) {
    if (kw_txn_command_blocks(cmd, argv, argc)) {
        kw_cross_slot_block(session, cmd, argv, argc);
        return;
    }
    struct kw_txn_job job = {.program.resp = kw_session_resp(session), .client = new_request(session, cmd)};
    save_command(session->worker, job.client, argv, argc);
    add_command(session->worker, &job, cmd, argv, argc);
    if (is_script(cmd)) { /* for KEYWAY SCRIPTS */
        job.client->flags |= KW_REQF_SCRIPT;
        job.client->script_use = session->worker->scripts.use;
        job.client->sent_us = job.client->start_us;
        job.client->slot = (int16_t)job.program.commands[0].slot;
    }
    kw_txn_engine_start(session->worker, &job);
}

void kw_cross_slot_run_copy(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                            size_t argc, const struct kw_str *call) {
    struct kw_txn_job job = {
        .program.resp = kw_session_resp(session), .client = new_request(session, cmd), .copies_any_size = true};
    struct kw_arg rest = {call->data, call->len}, *call_argv = NULL;
    size_t count = kw_request_next_argv(&rest, &call_argv);
    save_command(session->worker, job.client, argv, argc);
    add_command(session->worker, &job, kw_command_resolve(call_argv, count), call_argv, count);
    kw_free(call_argv);
    kw_txn_engine_start(session->worker, &job);
}

void kw_cross_slot_exec(struct kw_session *session, const struct kw_command *cmd, const struct kw_str *frames,
                        unsigned count, uint8_t replicas) {
    struct kw_txn_job job = {.program = {.resp = kw_session_resp(session), .is_multi = true},
                             .client = new_request(session, cmd)};
    struct kw_arg rest = {frames->data, frames->len}, *argv = NULL;
    job.client->skip_total = count + 1;
    job.client->replicas = replicas;
    /* Keep the commands, which are needed to restore the key names in their replies. */
    if (session->pipeline.ns && kw_request_copy_frame(session->worker, job.client, frames->data, frames->len))
        job.client->flags |= KW_REQF_CLOSE;
    (void)kw_request_next_argv(&rest, &argv); /* MULTI */
    for (size_t argc; (argc = kw_request_next_argv(&rest, &argv));) {
        add_command(session->worker, &job, kw_command_resolve(argv, argc), argv, argc);
    }
    kw_free(argv);
    const struct kw_str *watched = session->cold ? &session->pipeline.cold->watched : &(struct kw_str){0};
    struct kw_resp_reader keys = kw_resp_reader_over(watched->len ? watched->data : "", watched->len);
    while (kw_resp_peek(&keys)) {
        struct kw_arg key = kw_resp_take_string(&keys);
        if (!kw_namespace_is_internal(key.data, key.len)) (void)kw_txn_program_add_key(&job.program, &key);
    }
    job.watches = kw_watch_take_set(&session->pipeline);
    kw_txn_engine_start(session->worker, &job);
}

/* ---- WATCH */

static void remember_watched(struct kw_session *session, const struct kw_arg *argv, size_t argc) {
    struct kw_pipeline_cold *cold = &kw_session_cold(session)->pipeline;
    for (size_t i = 1; i < argc; i++) kw_str_resp_bulk(&cold->watched, argv[i].data, argv[i].len);
}

bool kw_cross_slot_record_watch(struct kw_session *session, const struct kw_arg *argv, size_t argc,
                                const struct kw_plan *plan) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (!kw_cross_slot_is_on(session)) return false;
    if (plan->cross_slot || kw_watch_spans_slots(pipeline) ||
        (kw_watch_is_active(pipeline) && kw_watch_slot(pipeline) != plan->slot)) {
        return true;
    }
    remember_watched(session, argv, argc);
    return false;
}

static void add_keys_of_commands(struct kw_txn_program *set, const struct kw_str *frames) {
    struct kw_arg rest = {frames->data, frames->len}, *argv = NULL;
    for (size_t argc; (argc = kw_request_next_argv(&rest, &argv));) {
        const struct kw_command *cmd = kw_command_resolve(argv, argc);
        struct kw_key_positions keys;
        kw_key_positions_init(&keys);
        if (cmd) (void)kw_command_keys(cmd, argv, argc, &keys);
        for (unsigned i = 0; i < keys.count; i++) (void)kw_txn_program_add_key(set, &argv[keys.pos[i]]);
        kw_key_positions_deinit(&keys);
    }
    kw_free(argv);
}

/* Sends EXISTS on behalf of the client and discards the reply. `keys` are in RESP. */
static void send_silent_exists(struct kw_session *session, const struct kw_str *keys, size_t count) {
    static const struct kw_arg name = {"EXISTS", 6};
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, count, "EXISTS");
    kw_str_append(&frame, keys->data, keys->len);
    struct kw_request *req = kw_request_new(session->worker);
    req->cmd = kw_command_resolve(&name, 1);
    req->slot = (int16_t)kw_watch_slot(&session->pipeline);
    req->start_us = kw_worker_now_us(session->worker);
    req->flags |= KW_REQF_SILENT;
    kw_request_enqueue(&session->pipeline, req);
    kw_dispatch_new(&session->pipeline, req, frame.data, frame.len);
    kw_str_deinit(&frame);
}

/*
 * The client may have seen a transaction on its home shard that has yet to write a watched key. A node rejects EXEC
 * only for the keys that its commands use, so a read of the other watched keys goes first.
 */
void kw_cross_slot_await_watched(struct kw_session *session, const struct kw_str *frames) {
    const struct kw_str *watched = &session->pipeline.cold->watched;
    if (!kw_txn_engine_can_lock(session->worker) || watched->len == 0) return;
    struct kw_txn_program used = {0};
    struct kw_str unused = {0};
    size_t count = 0;
    add_keys_of_commands(&used, frames);
    for (struct kw_resp_reader keys = kw_resp_reader_over(watched->data, watched->len); kw_resp_peek(&keys);) {
        struct kw_arg key = kw_resp_take_string(&keys);
        if (kw_namespace_is_internal(key.data, key.len) || kw_txn_program_find_key(&used, &key)) continue;
        kw_str_resp_bulk(&unused, key.data, key.len);
        count++;
    }
    if (count > 0) send_silent_exists(session, &unused, count);
    kw_str_deinit(&unused);
    kw_txn_program_deinit(&used);
}

struct pending_watch {
    struct kw_worker *worker;
    struct kw_request *req;
};

/* WATCH always succeeds. If a node could not watch a key, EXEC returns null. */
static void on_watching(void *ctx, bool unchanged KW_UNUSED) {
    struct pending_watch *pending = ctx;
    kw_request_finish_async(pending->worker, pending->req, &(struct kw_str){.data = (char *)"+OK\r\n", .len = 5});
    kw_free(pending);
}

void kw_cross_slot_watch(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                         size_t argc) {
    struct pending_watch *pending = kw_malloc(sizeof(*pending));
    remember_watched(session, argv, argc);
    struct kw_watch_set *set = kw_watch_widen(&session->pipeline);
    for (size_t i = 1; i < argc; i++) kw_watch_set_add(set, &argv[i], NULL);
    *pending = (struct pending_watch){session->worker, new_request(session, cmd)};
    kw_watch_set_wait(set, on_watching, pending);
}

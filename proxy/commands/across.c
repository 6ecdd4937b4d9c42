/* See across.h. lua/across/work.lua says what the words of a job are. */
#include "proxy/commands/across.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/digest.h"
#include "base/resp_request.h"
#include "cluster/acl/user.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/planner.h"
#include "cluster/names/rules.h"
#include "cluster/names/space.h"
#include "lua/across/advice.h"
#include "lua/calls.h"
#include "lua/functions.h"
#include "lua/library.h"
#include "lua/reach.h"
#include "lua/rights.h"
#include "lua/scripts.h"
#include "lua/served.h"
#include "lua/shebang.h"
#include "lua/uses.h"
#include "proxy/across/engine.h"
#include "proxy/commands/handlers.h"
#include "proxy/commands/script_texts.h"
#include "proxy/commands/transaction.h"
#include "proxy/request/names.h"
#include "proxy/request/visit.h"
#include "proxy/request/watch.h"
#include "proxy/session/session.h"
#include "proxy/settings.h"
#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"
#include "proxy/upstream/upstream.h"

enum { EVICTS_US = 15 * 1000 * 1000, WORDS_MAX = 7000 }; /* more do not fit on the stack of a script */

bool kw_across_is_on(const struct kw_session *session) {
    return kw_server_limits(session->worker->server)->cross_slot;
}

/* Each node is looked at every few seconds: see across/sweep.c. */
static bool evicts(struct kw_worker *worker) {
    uint64_t seen_us = atomic_load_explicit(&worker->server->evicts_us, memory_order_relaxed);
    return seen_us && kw_worker_now_us(worker) - seen_us < EVICTS_US;
}

static bool is_script(const struct kw_command *cmd) {
    return kw_name_rule_runs_script(kw_name_rule(cmd));
}

static bool writes(const struct kw_command *cmd) {
    if (is_script(cmd)) return !(cmd->flags & KW_CMD_READONLY);
    return cmd->flags & KW_CMD_WRITE || cmd->serving->how == KW_SERVE_PUBLISH || strcmp(cmd->name, "pfcount") == 0;
}

/* Whether the setting is on, and nothing stands against it here; else `error`, if given, may get the reason. */
static bool may(const struct kw_session *session, const struct kw_command *cmd, struct kw_str *error) {
    const char *why = NULL;
    if (!kw_across_is_on(session)) return false;
    if (writes(cmd) && !session->worker->server->follow) {
        why = "Cross-slot writes require the metadata service: set 'meta-nodes', or give the keys a common hash tag.";
    } else if (writes(cmd) && session->worker->server->detached) {
        why = "Cross-slot writes require an attached cluster: run `keyway-cli attach`, or give the keys a common hash "
              "tag.";
    } else if (writes(cmd) && kw_across_is_lockless(session->worker)) {
        why = "Cross-slot writes are not supported on Valkey shards. Use a common hash tag, a key family or a numbered "
              "database.";
    } else if (evicts(session->worker)) {
        why = "Cross-slot operations are disabled because the nodes could evict their locks. Set 'maxmemory-policy' to "
              "noeviction or a volatile-* policy.";
    } else if (session->pipeline.tracking) {
        why = "Cross-slot operations are not supported with CLIENT TRACKING. Turn tracking off, or give the keys a "
              "common hash tag.";
    }
    if (why && error) kw_str_resp_error(error, "CROSSSLOT Keys in request don't hash to the same slot. %s", why);
    return !why;
}

/* SELECT of the same database and UNWATCH: inside MULTI they have nothing to do. */
static bool says_ok(const struct kw_command *cmd) {
    return cmd->traits & KW_TRAIT_MULTI_NODE && !kw_across_command_is_known(cmd);
}

/* Why a script at one node cannot have the command; NULL: it can. */
static const char *why_not(const struct kw_command *cmd, size_t argc) {
    if (is_script(cmd) || says_ok(cmd)) return NULL;
    if (argc > WORDS_MAX) return "it has too many arguments";
    if (cmd->origin != KW_COMMAND_REDIS) return "it is a module command or is not part of Redis 7.0";
    if (cmd->serving->how == KW_SERVE_BLOCKING) return NULL; /* see lua/across/spelled.lua */
    if (!kw_client_user_may(cmd)) return "it is an administrative command";
    if (!kw_across_command_is_known(cmd)) return "it has no key";
    return NULL;
}

bool kw_across_serves(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                      size_t argc, struct kw_str *error) {
    if (!may(session, cmd, error)) return false;
    const char *why = why_not(cmd, argc);
    for (size_t i = 1; argv && i < argc && !why; i++) {
        if (!argv[i].data) why = "its arguments are too large";
    }
    if (!why) return true;
    kw_str_resp_error(error,
                      "CROSSSLOT Keys in request don't hash to the same slot. Cannot run '%s' across slots because %s. "
                      "Give the keys a common hash tag.",
                      cmd->name, why);
    return false;
}

static bool sorts_by_others(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    return kw_name_rule(cmd) == KW_NAMES_SORT && kw_served_sorts_by_others(argv, argc);
}

/* Those of Keyway's library touch only the keys that they are given. */
static unsigned reach_of_function(const struct kw_worker *worker, const struct kw_arg *name) {
    return kw_library_has(name) ? KW_REACH_UNKNOWN & ~KW_REACH_ROAMS : kw_functions_reach(worker->functions, name);
}

bool kw_across_roams(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                     const struct kw_plan *plan) {
    const struct kw_topology *topology = session->worker->topology;
    if (session->pipeline.database || !topology || topology->standalone) return false;
    if (!is_script(cmd)) {
        /* With families the keys that the patterns make may have other names. */
        return !session->pipeline.space && sorts_by_others(cmd, argv, argc) && may(session, cmd, NULL);
    }
    if ((plan->slot >= 0 && kw_slot_has_tag(argv[3].data, argv[3].len)) || !kw_script_takes_text(&argv[2], argc))
        return false;
    unsigned reach = kw_script_texts_reach(session->worker);
    if (kw_name_rule(cmd) == KW_NAMES_FUNCTION) {
        reach = reach_of_function(session->worker, &argv[1]);
    } else if (session->transaction && cmd->traits & KW_TRAIT_SCRIPT_TEXT && argv[1].data) {
        struct kw_arg text = kw_rights_behind_line(&argv[1]);
        reach = kw_script_reach(text.data, text.len); /* a queued text is not remembered yet */
    } else if (session->user->restricts_scripts && session->worker->script_use) { /* it may have been a function */
        const struct kw_script_use *use = kw_script_use_at(session->worker->script_uses, session->worker->script_use);
        if (use && use->function)
            reach = reach_of_function(session->worker, &(struct kw_arg){use->name, strlen(use->name)});
    }
    return (reach & (KW_REACH_ROAMS | KW_REACH_NODE)) == KW_REACH_ROAMS && may(session, cmd, NULL);
}

void kw_across_note_refused(const struct kw_session *session, const struct kw_arg *argv, const struct kw_plan *plan) {
    struct kw_meeting meeting = {0};
    for (unsigned i = 0; i < plan->key_count; i++) kw_meeting_add(&meeting, &argv[plan->keys[i]]);
    kw_advice_note(session->worker->server->advice, &meeting);
}

/* ---- jobs */

struct job {
    struct kw_across_job job;
    struct kw_arg *keys; /* own */
    size_t key_cap;
    bool careful, writes;
    bool restricted;            /* its script has a line in front, and must not get into a block that it could close */
    bool queued;                /* it is a transaction */
    char last[KW_SHA1_HEX + 1]; /* the script that it has called last: see work.lua */
};

static void add_key(struct job *job, const struct kw_arg *key) {
    if (job->job.key_count == job->key_cap) {
        job->key_cap = job->key_cap ? job->key_cap * 2 : 8;
        job->keys = kw_realloc(job->keys, job->key_cap * sizeof(*job->keys));
    }
    job->keys[job->job.key_count++] = *key;
}

static void add_keys(struct job *job, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* wrong arguments are for the node to judge */
    for (unsigned i = 0; i < keys.count; i++) add_key(job, &argv[keys.pos[i]]);
    kw_key_positions_deinit(&keys);
}

static void put_words(struct job *job, const struct kw_arg *words, size_t count) {
    for (size_t i = 0; i < count; i++) kw_str_resp_bulk(&job->job.words, words[i].data, words[i].len);
    job->job.word_count += count;
}

static void put_count(struct job *job, size_t count) {
    kw_str_resp_count(&job->job.words, count);
    job->job.word_count++;
}

static void put_text(struct job *job, const char *text) {
    put_words(job, &(struct kw_arg){text, strlen(text)}, 1);
}

/* A command that does nothing but reply: "=error" or "=status". */
static void put_reply(struct job *job, const char *kind, const char *text) {
    put_count(job, 2);
    put_text(job, kind);
    put_text(job, text);
}

/* `more` words follow: the number of keys, the keys, the arguments. */
static void put_script(struct job *job, bool reads, const struct kw_arg *text, const char *sha1, size_t more) {
    put_count(job, 3 + more);
    put_text(job, reads ? "=reads" : "=script");
    put_words(job, strcmp(job->last, sha1) == 0 ? &(struct kw_arg){"", 0} : text, 1);
    snprintf(job->last, sizeof(job->last), "%s", sha1);
    put_text(job, sha1);
    job->writes |= !reads;
}

/* A node in cluster mode refuses patterns. The script of numbered databases serves them: see lua/served.h. */
static void put_sort(struct job *job, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                     size_t keys) {
    const char *text = kw_served_script(cmd);
    put_script(job, keys == 1, &(struct kw_arg){text, strlen(text)}, "sort", 2 + keys + argc);
    put_count(job, keys + 1);
    put_words(job, job->keys + job->job.key_count - keys, keys);
    put_text(job, "");
    put_words(job, argv, argc);
    job->careful = true;
}

/* False: there is no such script or function. */
static bool find_text(struct kw_worker *worker, const struct kw_command *cmd, struct kw_arg word, struct kw_str *text) {
    struct kw_scripts *scripts = worker->server->scripts;
    kw_str_append(text, word.data, cmd->traits & KW_TRAIT_SCRIPT_TEXT ? word.len : 0);
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT) return true;
    if (kw_name_rule(cmd) == KW_NAMES_FUNCTION) {
        word = (struct kw_arg){kw_functions_script(worker->functions, &word, scripts), KW_SHA1_HEX};
    }
    return word.data && kw_scripts_find(scripts, word.data, word.len, kw_scripts_moment(scripts), text);
}

static bool at_one_shard(const struct kw_worker *worker, const struct kw_arg *keys, size_t count) {
    unsigned shard = count ? worker->owner[kw_slot_of_key(keys[0].data, keys[0].len)] : 0;
    while (count > 1 && worker->owner[kw_slot_of_key(keys[count - 1].data, keys[count - 1].len)] == shard) count--;
    return count == 1;
}

static void put_call(struct kw_worker *worker, struct job *job, const struct kw_command *cmd, const struct kw_arg *argv,
                     size_t argc) {
    struct kw_str found = {0};
    bool known = find_text(worker, cmd, argv[1], &found), function = kw_name_rule(cmd) == KW_NAMES_FUNCTION;
    struct kw_arg text = {found.data ? found.data : "", found.len};
    bool declares = text.data[0] == '#', harmless = kw_script_declares_no_writes(text.data, text.len);
    if (!kw_script_takes_text(&argv[2], argc)) {
        long long count = 0;
        put_reply(job, "=error",
                  !kw_arg_int(&argv[2], &count) ? "ERR value is not an integer or out of range"
                  : count < 0                   ? "ERR Number of keys can't be negative"
                                                : "ERR Number of keys can't be greater than number of args");
    } else if (!known) {
        put_reply(job, "=error", function ? "ERR Function not found" : "NOSCRIPT No matching script. Please use EVAL.");
    } else if (declares && !harmless && !writes(cmd)) {
        put_reply(job, "=error", "ERR Can not execute a script with write flag using *_ro command.");
    } else {
        char sha1[KW_SHA1_HEX + 1];
        unsigned reach = function      ? reach_of_function(worker, &argv[1])
                         : job->queued ? 0
                                       : kw_script_texts_reach(worker);
        kw_sha1_hex(text.data, text.len, sha1);
        if (!reach && strcmp(job->last, sha1) != 0) reach = kw_script_reach(text.data, text.len);
        put_script(job, harmless || !writes(cmd), &text, sha1, argc - 2);
        put_words(job, argv + 2, argc - 2);
        job->careful |= (reach & KW_REACH_ROAMS) != 0;
        if (!job->queued && !job->restricted && reach == KW_REACH_READ &&
            at_one_shard(worker, job->keys, job->job.key_count)) {
            kw_direct_init(&job->job.direct, &text, sha1, argv + 3, job->job.key_count, argc - 3, !job->writes);
        }
    }
    kw_str_deinit(&found);
}

static void put_command(struct kw_worker *worker, struct job *job, const struct kw_command *cmd,
                        const struct kw_arg *argv, size_t argc) {
    size_t before = job->job.key_count;
    add_keys(job, cmd, argv, argc);
    if (is_script(cmd)) {
        put_call(worker, job, cmd, argv, argc);
    } else if (says_ok(cmd)) {
        put_reply(job, "=status", "OK");
    } else if (kw_space_number(0) != KW_SPACE_FAMILIES && job->job.key_count > before &&
               sorts_by_others(cmd, argv, argc)) {
        put_sort(job, cmd, argv, argc, job->job.key_count - before);
    } else {
        put_count(job, argc);
        put_words(job, argv, argc);
        job->writes |= writes(cmd);
    }
}

/* The shard that is written does the work: then nothing has to go back. -1: the command does not say. */
static int written_key(const struct kw_command *cmd, const struct job *job, const struct kw_arg *argv) {
    for (unsigned i = 0; i < cmd->key_spec_count && !is_script(cmd); i++) {
        const struct kw_key_spec *spec = &cmd->key_specs[i];
        if (spec->flags & KW_KEY_RO || spec->begin != KW_BEGIN_INDEX || spec->find != KW_FIND_RANGE) continue;
        for (size_t k = 0; k < job->job.key_count; k++) {
            if (job->keys[k].data == argv[spec->begin_at].data) return (int)k;
        }
    }
    return -1;
}

/* The request that gets the reply. Whatever the client sends next waits for it. */
static struct kw_request *request_for(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_request *req = kw_request_new_async(&session->pipeline, cmd);
    req->replicas = session->worker->names_durable;
    if (session->pipeline.space) kw_names_mark(req, session->pipeline.space);
    session->pipeline.wait_idle = true;
    return req;
}

static void start(struct kw_worker *worker, struct kw_request *req, struct job *job, kw_across_change *change) {
    static const char *const modes[] = {"", "c", "3", "3c", "m", "mc", "m3", "m3c"};
    job->job.keys = job->keys;
    job->job.mode = modes[job->careful + 2 * (kw_request_resp(req) == 3) + 4 * job->queued];
    job->job.reads = !job->writes;
    kw_across_start(worker, req, &job->job, change);
    kw_free(job->keys);
}

void kw_across_command(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                       size_t argc) {
    if (kw_across_blocks(cmd, argv, argc)) {
        kw_across_block(session, cmd, argv, argc);
        return;
    }
    struct kw_request *req = request_for(session, cmd);
    struct job job = {.restricted = session->user->restricts_scripts};
    put_count(&job, 1);
    put_command(session->worker, &job, cmd, argv, argc);
    job.job.home = written_key(cmd, &job, argv);
    if (is_script(cmd)) { /* for KEYWAY SCRIPTS */
        req->flags |= KW_REQF_SCRIPT;
        req->script_use = session->worker->script_use;
        req->sent_us = req->start_us;
    }
    start(session->worker, req, &job, NULL);
}

/* ---- WATCH */

bool kw_across_watches(struct kw_session *session, const struct kw_arg *argv, size_t argc, const struct kw_plan *plan) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (!may(session, kw_command_resolve(argv, argc), NULL)) return false;
    if (plan->crosses || (kw_watch_holds(pipeline) && kw_watch_slot(pipeline) != plan->slot)) return true;
    struct kw_pipeline_rare *rare = &kw_session_rare(session)->of_pipeline;
    for (size_t i = 1; i < argc; i++) kw_str_resp_bulk(&rare->watched, argv[i].data, argv[i].len);
    rare->watched_count += (unsigned)argc - 1;
    return false;
}

/* "*4 key digest key digest": they are kept, and the client gets OK. */
static void take_marks(struct kw_request *client, struct kw_str *reply) {
    struct kw_pipeline_rare *rare = client->pipeline ? client->pipeline->rare : NULL;
    const char *marks = reply->data[0] == '*' ? strchr(reply->data, '\n') : NULL;
    if (!marks) return;
    if (rare) {
        rare->mark_words += (unsigned)strtoul(reply->data + 1, NULL, 10);
        kw_str_append(&rare->marks, marks + 1, reply->len - (size_t)(marks + 1 - reply->data));
    }
    kw_str_clear(reply);
    kw_str_resp_simple(reply, "OK");
}

void kw_across_watch(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    struct job job = {.job.home = -1};
    kw_session_rare(session);
    put_count(&job, 1);
    put_count(&job, argc);
    put_text(&job, "=watch");
    put_words(&job, argv + 1, argc - 1);
    add_keys(&job, cmd, argv, argc);
    start(session->worker, request_for(session, cmd), &job, take_marks);
}

/* ---- EXEC */

/* A transaction that has not begun: the digests of some watched keys may still have to come. */
struct exec {
    struct kw_own_call own;
    struct kw_worker *worker;
    struct kw_request *req; /* borrowed; its frame has MULTI and the queued commands */
    struct kw_str marks;    /* own; lists of keys and their digests, in RESP */
    unsigned lists;
};

/* What was watched is compared first. */
static void begin_exec(struct exec *exec) {
    const struct kw_frame *frame = &exec->req->frame;
    struct kw_arg marks = {exec->marks.data, exec->marks.len}, queued = {frame->chunk->data + frame->off, frame->len};
    struct job job = {.job.home = -1, .queued = true};
    struct kw_arg *words = NULL;
    size_t count;
    put_count(&job, exec->lists + exec->req->skip_total - 1);
    while ((count = kw_next_words(&marks, &words))) {
        put_count(&job, 1 + count);
        put_text(&job, "=marks");
        put_words(&job, words, count);
        for (size_t i = 0; i < count; i += 2) add_key(&job, &words[i]);
    }
    (void)kw_next_words(&queued, &words); /* MULTI */
    while ((count = kw_next_words(&queued, &words))) {
        put_command(exec->worker, &job, kw_command_resolve(words, count), words, count);
    }
    start(exec->worker, exec->req, &job, NULL);
    kw_free(words);
}

/* `refusal`: its reply, since it cannot begin; NULL: it begins. */
static void end_exec(struct exec *exec, const char *refusal) {
    if (refusal) {
        kw_request_finish_async(exec->worker, exec->req,
                                &(struct kw_str){.data = (char *)refusal, .len = strlen(refusal)});
    } else {
        exec->worker->async_requests--; /* the engine counts it from here on */
        begin_exec(exec);
    }
    kw_str_deinit(&exec->marks);
    kw_free(exec);
}

/* Anything but the list: a key was touched, or nobody knows. */
static void on_marks(struct kw_own_call *own, char *text, size_t len) {
    struct exec *exec = KW_CONTAINER_OF(own, struct exec, own);
    bool untouched = text && strncmp(text, "*1\r\n*", 5) == 0;
    if (untouched) kw_str_append(&exec->marks, text + 4, len - 4);
    exec->lists++;
    kw_free(text);
    end_exec(exec, untouched ? NULL : kw_request_resp(exec->req) == 3 ? "_\r\n" : "*-1\r\n");
}

/* Has the link that watches read the digests, in a transaction of its own. False: nothing was sent. */
static bool ask_marks(const struct kw_pipeline_rare *rare, struct exec *exec) {
    struct kw_link *link = rare->watch_link;
    struct kw_str frames = {0};
    if (!link || !rare->watched_count) return false;
    kw_str_append_text(&frames, "*1\r\n$5\r\nMULTI\r\n");
    kw_str_resp_array(&frames, 3 + rare->watched_count);
    kw_str_resp_text(&frames, "EVAL_RO");
    kw_str_resp_text(&frames, kw_across_marks);
    kw_str_resp_count(&frames, rare->watched_count);
    kw_str_append(&frames, rare->watched.data, rare->watched.len);
    kw_str_append_text(&frames, "*1\r\n$4\r\nEXEC\r\n");
    bool sent = kw_link_send_call(link, frames.data, frames.len, &exec->own) == 0;
    if (sent) link->tail->skip = 2;
    kw_str_deinit(&frames);
    return sent;
}

void kw_across_transaction(struct kw_session *session, const struct kw_command *cmd, const struct kw_str *frames,
                           unsigned count, uint8_t replicas) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    struct exec *exec = kw_malloc(sizeof(*exec));
    *exec = (struct exec){.own = {on_marks}, .worker = session->worker, .req = request_for(session, cmd)};
    exec->req->skip_total = count + 1;
    exec->req->replicas = replicas;
    exec->worker->async_requests++;
    if (kw_watch_has_marks(pipeline)) {
        kw_str_resp_array(&exec->marks, pipeline->rare->mark_words);
        kw_str_append(&exec->marks, pipeline->rare->marks.data, pipeline->rare->marks.len);
        exec->lists++;
    }
    if (kw_request_keep_copy(exec->worker, exec->req, frames->data, frames->len)) {
        end_exec(exec, "-ERR out of memory\r\n");
    } else if (!kw_watch_holds(pipeline)) {
        end_exec(exec, NULL);
    } else if (!ask_marks(pipeline->rare, exec)) {
        on_marks(&exec->own, NULL, 0);
    }
}

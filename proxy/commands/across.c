/* See across.h. lua/across/work.lua says what the words of a job are. */
#include "proxy/commands/across.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/digest.h"
#include "base/resp_request.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/planner.h"
#include "lua/scripts.h"
#include "proxy/across/engine.h"
#include "proxy/commands/handlers.h"
#include "proxy/request/visit.h"
#include "proxy/request/watch.h"
#include "proxy/session/session.h"
#include "proxy/settings.h"
#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"

enum { EVICTS_US = 15 * 1000 * 1000, WORDS_MAX = 7000 }; /* more do not fit on the stack of a script */

bool kw_across_is_on(const struct kw_session *session) {
    return kw_server_limits(session->worker->server)->cross_slot;
}

/* Each node is looked at every few seconds: see across/sweep.c. */
static bool evicts(struct kw_worker *worker) {
    uint64_t seen_us = atomic_load_explicit(&worker->server->evicts_us, memory_order_relaxed);
    return seen_us && kw_worker_now_us(worker) - seen_us < EVICTS_US;
}

bool kw_across_may(const struct kw_session *session, struct kw_str *error) {
    const struct kw_server *server = session->worker->server;
    const struct kw_topology *topology = session->worker->topology;
    const char *why = NULL;
    if (!kw_server_limits(server)->cross_slot) return false;
    if (!server->follow) {
        why =
            "cross-slot needs the metadata service (meta-nodes): without it nobody shuts again what was locked when a "
            "primary is replaced";
    } else if (topology && strcmp(topology->server_name, "valkey") == 0) {
        why = "cross-slot needs Redis nodes: Valkey lets no script lock single keys";
    } else if (evicts(session->worker)) {
        why = "cross-slot needs nodes that evict none of its locks: set their maxmemory-policy to noeviction or one of "
              "volatile-*";
    } else if (session->pipeline.tracking) {
        why = "CLIENT TRACKING does not hear of keys that are read over several slots";
    } else if (session->pipeline.space) {
        why = "cross-slot does not know the names of families yet";
    }
    if (why && error) kw_str_resp_error(error, "CROSSSLOT Keys in request don't hash to the same slot, and %s", why);
    return !why;
}

static bool is_script(const struct kw_command *cmd) {
    return cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST);
}

/* Why a script at one node cannot have the command; NULL: it can. */
static const char *why_not(const struct kw_command *cmd, size_t argc) {
    if (is_script(cmd)) return NULL;
    if (argc > WORDS_MAX) return "it has too many words";
    if (cmd->origin != KW_COMMAND_REDIS) return "it is a command of newer servers, or of a module";
    if (cmd->flags & KW_CMD_NOSCRIPT) return "it blocks, or calls functions";
    if (!kw_client_user_may(cmd)) return "it is for administrators";
    if (!kw_across_command_is_known(cmd)) return "it has no key";
    return NULL;
}

bool kw_across_serves(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                      size_t argc, struct kw_str *error) {
    if (!kw_across_may(session, error)) return false;
    const char *why = argv && kw_across_blocks(cmd) ? NULL : why_not(cmd, argc);
    for (size_t i = 1; argv && i < argc && !why; i++) {
        if (!argv[i].data) why = "its arguments are too large";
    }
    if (!why) return true;
    kw_str_resp_error(
        error,
        "CROSSSLOT Keys in request don't hash to the same slot, and '%s' cannot be done over several: %s; a "
        "common hash tag in all names would fix it",
        cmd->name, why);
    return false;
}

/* ---- jobs */

struct job {
    struct kw_across_job job;
    struct kw_arg *keys; /* own */
    size_t key_cap;
    bool careful, writes;
};

static void put_number(struct kw_str *out, size_t number) {
    char text[24];
    kw_str_resp_bulk(out, text, (size_t)snprintf(text, sizeof(text), "%zu", number));
}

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

/* Whether each redis.call names KEYS[n] at once. Any other text may touch keys that it has not declared. */
static bool is_careful(const char *text, size_t len) {
    const char *end = text + len;
    for (const char *at = text; (at = memmem(at, (size_t)(end - at), "call", 4));) {
        at += 4;
        const char *word = at;
        while (word < end && (*word == ' ' || *word == '(')) word++;
        if (word == at || word == end) continue; /* it is no call, but a name for one */
        if (*word != '\'' && *word != '"') return true;
        const char *comma = memchr(at, ',', (size_t)(end - at));
        const char *close = memchr(at, ')', (size_t)(end - at));
        if (!comma || (close && close < comma)) continue;
        for (comma++; comma < end && *comma == ' ';) comma++;
        if (end - comma < 5 || memcmp(comma, "KEYS[", 5) != 0) return true;
    }
    return false;
}

static void put_script(struct job *job, bool reads, const struct kw_arg *argv, size_t argc, const char *text,
                       size_t len) {
    struct kw_str *words = &job->job.words;
    char sha1[KW_SHA1_HEX + 1];
    kw_sha1_hex(text, len, sha1);
    put_number(words, argc + 1);
    kw_str_resp_text(words, reads ? "=reads" : "=script");
    kw_str_resp_bulk(words, text, len);
    kw_str_resp_bulk(words, sha1, KW_SHA1_HEX);
    for (size_t i = 2; i < argc; i++) kw_str_resp_bulk(words, argv[i].data, argv[i].len);
    job->job.word_count += argc + 2;
    job->careful |= is_careful(text, len);
}

static const char no_script[] = "NOSCRIPT No matching script. Please use EVAL.";

/* False: there is no such script. In a transaction that is the reply to this command. */
static bool put_command(struct kw_worker *worker, struct job *job, const struct kw_command *cmd,
                        const struct kw_arg *argv, size_t argc) {
    struct kw_scripts *scripts = worker->server->scripts;
    struct kw_str text = {0};
    job->writes |= !(cmd->flags & KW_CMD_READONLY);
    for (unsigned i = 0; i < cmd->key_spec_count && !is_script(cmd); i++) /* PFCOUNT keeps its result there */
        job->writes |= !(cmd->key_specs[i].flags & KW_KEY_RO);
    add_keys(job, cmd, argv, argc);
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT) {
        put_script(job, cmd->flags & KW_CMD_READONLY, argv, argc, argv[1].data, argv[1].len);
    } else if (cmd->traits & KW_TRAIT_SCRIPT_DIGEST) {
        bool known = kw_scripts_find(scripts, argv[1].data, argv[1].len, kw_scripts_moment(scripts), &text);
        if (known) {
            put_script(job, cmd->flags & KW_CMD_READONLY, argv, argc, text.data ? text.data : "", text.len);
        } else {
            put_number(&job->job.words, 2);
            kw_str_resp_text(&job->job.words, "=error");
            kw_str_resp_text(&job->job.words, no_script);
            job->job.word_count += 3;
        }
        kw_str_deinit(&text);
        return known;
    } else {
        put_number(&job->job.words, argc);
        for (size_t i = 0; i < argc; i++) kw_str_resp_bulk(&job->job.words, argv[i].data, argv[i].len);
        job->job.word_count += argc + 1;
    }
    return true;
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

static void start(struct kw_session *session, const struct kw_command *cmd, struct job *job, bool many,
                  kw_across_change *change) {
    static const char *const modes[] = {"", "c", "3", "3c", "m", "mc", "m3", "m3c"};
    struct kw_pipeline *pipeline = &session->pipeline;
    struct kw_request *req = kw_request_new_async(pipeline, cmd);
    job->job.keys = job->keys;
    job->job.mode = modes[job->careful + 2 * pipeline->resp3 + 4 * many];
    job->job.reads = !job->writes;
    pipeline->wait_idle = true;
    kw_across_start(session->worker, req, &job->job, change);
    kw_free(job->keys);
}

static void end_unknown(struct kw_session *session, struct job *job) {
    struct kw_str reply = {0};
    kw_str_resp_error(&reply, "%s", no_script);
    kw_command_answer(session, &reply);
    kw_str_deinit(&reply);
    kw_str_deinit(&job->job.words);
    kw_free(job->keys);
}

void kw_across_command(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                       size_t argc) {
    if (kw_across_blocks(cmd)) {
        kw_across_block(session, cmd, argv, argc);
        return;
    }
    struct job job = {.job = {.word_count = 1}};
    put_number(&job.job.words, 1);
    if (!put_command(session->worker, &job, cmd, argv, argc)) {
        end_unknown(session, &job);
        return;
    }
    job.job.home = written_key(cmd, &job, argv);
    start(session, cmd, &job, false, NULL);
}

/* ---- WATCH */

bool kw_across_watches(const struct kw_session *session, const struct kw_plan *plan) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (!kw_across_may(session, NULL)) return false;
    if (plan->crosses || kw_watch_has_marks(pipeline)) return true;
    return pipeline->rare &&
           (pipeline->rare->wants_marks || (kw_watch_holds(pipeline) && kw_watch_slot(pipeline) != plan->slot));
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
    struct kw_pipeline *pipeline = &session->pipeline;
    struct job job = {.job = {.word_count = 2 + argc, .home = -1}};
    kw_session_rare(session);
    if (kw_watch_holds(pipeline)) { /* by a link: of that there is no digest */
        kw_watch_release(pipeline);
        pipeline->rare->watch_lost = true;
    }
    pipeline->rare->wants_marks = true;
    put_number(&job.job.words, 1);
    put_number(&job.job.words, argc);
    kw_str_resp_text(&job.job.words, "=watch");
    for (size_t i = 1; i < argc; i++) kw_str_resp_bulk(&job.job.words, argv[i].data, argv[i].len);
    add_keys(&job, cmd, argv, argc);
    start(session, cmd, &job, false, take_marks);
}

/* What was watched is the first command of the transaction. */
static void put_marks(struct job *job, const struct kw_pipeline *pipeline, struct kw_str *frame) {
    const struct kw_pipeline_rare *rare = pipeline->rare;
    struct kw_request_parse parse;
    kw_str_resp_array(frame, rare->mark_words);
    kw_str_append(frame, rare->marks.data, rare->marks.len);
    kw_request_parse_init(&parse);
    if (kw_request_parse(&parse, &kw_request_unlimited, frame->data, frame->len) == KW_REQUEST_COMPLETE) {
        for (uint32_t i = 0; i < parse.argc; i += 2) {
            add_key(job, &(struct kw_arg){frame->data + parse.args[i].off, parse.args[i].len});
        }
    }
    kw_request_parse_deinit(&parse);
    put_number(&job->job.words, rare->mark_words + 1);
    kw_str_resp_text(&job->job.words, "=marks");
    kw_str_append(&job->job.words, rare->marks.data, rare->marks.len);
    job->job.word_count += rare->mark_words + 2;
}

void kw_across_transaction(struct kw_session *session, const struct kw_command *exec, const struct kw_str *frames) {
    struct job job = {.job = {.word_count = 1, .home = -1}};
    struct kw_request_parse parse;
    struct kw_str words = {0}, marks = {0};
    struct kw_arg *argv = NULL;
    size_t at = 0, count = 0;
    kw_request_parse_init(&parse);
    if (kw_watch_has_marks(&session->pipeline)) {
        put_marks(&job, &session->pipeline, &marks);
        count++;
    }
    for (; at < frames->len; at += parse.frame_len) {
        const char *frame = frames->data + at;
        kw_request_parse_reset(&parse);
        if (kw_request_parse(&parse, &kw_request_unlimited, frame, frames->len - at) != KW_REQUEST_COMPLETE) break;
        if (at == 0) continue; /* MULTI */
        argv = kw_realloc(argv, parse.argc * sizeof(*argv));
        for (uint32_t i = 0; i < parse.argc; i++)
            argv[i] = (struct kw_arg){frame + parse.args[i].off, parse.args[i].len};
        (void)put_command(session->worker, &job, kw_command_resolve(argv, parse.argc), argv, parse.argc);
        count++;
    }
    words = job.job.words;
    job.job.words = (struct kw_str){0};
    put_number(&job.job.words, count);
    kw_str_append(&job.job.words, words.data, words.len);
    kw_str_deinit(&words);
    start(session, exec, &job, true, NULL);
    kw_str_deinit(&marks);
    kw_free(argv);
    kw_request_parse_deinit(&parse);
}

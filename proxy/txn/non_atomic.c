/* See non_atomic.h. Each command is run as if the client had sent it outside of MULTI, when all before it is answered.
 */
#include "proxy/txn/non_atomic.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/request.h"
#include "cluster/keyspace/rules.h"
#include "proxy/core/worker.h"
#include "proxy/request/elements.h"
#include "proxy/request/watch.h"
#include "proxy/session/call.h"
#include "proxy/session/intake.h"

struct kw_asides {
    struct kw_session *session;         /* borrowed */
    struct kw_str frames;               /* own */
    unsigned *places;                   /* own; of each: how many commands of the atomic step were queued before it */
    unsigned count, early;              /* the first so many run before that step */
    const struct kw_command *sees_keys; /* one that runs behind it, and would notice what came later; NULL: none */
    unsigned done;
    size_t done_bytes;
    bool stepped;
    struct kw_outq replies, of_step;
};

bool kw_aside_fits(const struct kw_command *cmd) {
    static const char *const unfit[] = {"client|caching", "client|reply", "fenced", "lock",
                                        "monitor",        "move",         "session"};
    if (cmd->serving->how != KW_SERVE_ANSWERED && cmd->serving->how != KW_SERVE_SHARDS) return false;
    if (cmd->traits & (KW_TRAIT_MULTI_NODE | KW_TRAIT_SUBSCRIBED) || cmd->flags & KW_CMD_NO_MULTI) return false;
    for (size_t i = 0; i < KW_ARRAY_LEN(unfit); i++) {
        if (strcmp(cmd->name, unfit[i]) == 0 || (cmd->parent && strcmp(cmd->parent->name, unfit[i]) == 0)) return false;
    }
    return true;
}

/* Returns true if the result of a command with keys depends on whether it runs before or after this one. */
static bool is_order_visible(const struct kw_command *cmd) {
    return cmd->serving->how == KW_SERVE_SHARDS || kw_name_rule(cmd) == KW_NAMES_DATABASE ||
           cmd->flags & KW_CMD_NO_AUTH || kw_name_rule(cmd) == KW_NAMES_PREFIXES;
}

/* WAIT and WAITAOF do not block inside MULTI. Their last argument is replaced with the shortest timeout. */
static void append_command(struct kw_str *frames, const struct kw_command *cmd, const struct kw_arg *argv,
                           size_t argc) {
    long long timeout_ms;
    bool waits = (strcmp(cmd->name, "wait") == 0 || strcmp(cmd->name, "waitaof") == 0) &&
                 kw_arg_int(&argv[argc - 1], &timeout_ms) && timeout_ms >= 0;
    kw_str_resp_array(frames, argc);
    for (size_t i = 0; i < argc - waits; i++) kw_str_resp_bulk(frames, argv[i].data, argv[i].len);
    if (waits) kw_str_resp_text(frames, "1");
}

void kw_asides_add(struct kw_asides **asides, struct kw_session *session, unsigned queued, const struct kw_arg *argv,
                   size_t argc) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    if (!*asides) *asides = kw_calloc(1, sizeof(**asides));
    struct kw_asides *all = *asides;
    all->session = session;
    all->places = kw_realloc(all->places, (all->count + 1) * sizeof(*all->places));
    all->places[all->count++] = queued;
    append_command(&all->frames, cmd, argv, argc);
    if (queued == 0 && !kw_watch_holds(&session->pipeline) && !kw_watch_spans_slots(&session->pipeline)) {
        all->early = all->count;
    } else if (is_order_visible(cmd)) {
        all->sees_keys = cmd;
    }
}

void kw_asides_free(struct kw_asides *asides) {
    if (!asides) return;
    struct kw_session *session = asides->session;
    if (session->rare) session->pipeline.rare->gathers = NULL;
    kw_outq_clear(&asides->replies, session->worker->pool);
    kw_outq_clear(&asides->of_step, session->worker->pool);
    kw_str_deinit(&asides->frames);
    kw_free(asides->places);
    kw_free(asides);
}

size_t kw_asides_bytes(const struct kw_asides *asides) {
    return asides ? asides->frames.len : 0;
}

bool kw_asides_allow(const struct kw_asides *asides, const struct kw_command *cmd, struct kw_str *error) {
    if (!asides->sees_keys || cmd->key_spec_count == 0) return true;
    kw_str_resp_error(error,
                      "ERR '%s' is not supported through Keyway in the middle of a transaction. "
                      "Queue it last.",
                      asides->sees_keys->name);
    return false;
}

/* False: it has to wait. */
static bool run_next(struct kw_asides *asides, kw_aside_run_fn *run) {
    struct kw_session *session = asides->session;
    struct kw_transaction *transaction = session->transaction;
    struct kw_request_parse parse;
    struct kw_frame_source frame = {.parse = &parse, .base = asides->frames.data + asides->done_bytes};
    kw_request_parse_init(&parse);
    (void)kw_request_parse(&parse, &kw_request_unlimited, frame.base, asides->frames.len - asides->done_bytes);
    frame.len = parse.frame_len;
    session->transaction = NULL;
    bool taken = frame.len == 0 || run(session, &frame);
    session->transaction = transaction;
    asides->done += taken;
    asides->done_bytes += taken ? frame.len : 0;
    kw_request_parse_deinit(&parse);
    return taken;
}

/* Whether the atomic step has not run: its reply is nil, or an error. That is the reply of the whole then. */
static bool has_failed(const struct kw_asides *asides) {
    char head[2];
    return kw_outq_peek(&asides->of_step, head, 2) == 2 && (head[0] != '*' || head[1] == '-');
}

/* False: memory is gone. */
static bool put_together(struct kw_asides *asides, struct kw_outq *out) {
    struct kw_worker *worker = asides->session->worker;
    char header[KW_RESP_HEADER_MAX];
    if (has_failed(asides) || asides->of_step.bytes == 0) { /* or CLIENT REPLY OFF */
        kw_outq_splice(out, &asides->of_step);
        return true;
    }
    unsigned all = (unsigned)kw_take_header(worker, &asides->of_step, '*') + asides->count;
    bool good = kw_outq_copy_try(out, worker->pool, header, kw_resp_header(header, '*', all), sizeof(header));
    for (unsigned i = 0, aside = 0; good && i < all; i++) {
        bool is_aside = aside < asides->count && asides->places[aside] + aside == i;
        struct kw_outq *from = is_aside ? &asides->replies : &asides->of_step;
        size_t bytes = kw_element_bytes(from);
        aside += is_aside;
        good = bytes && kw_outq_move_try(out, from, worker->pool, bytes) == 0;
    }
    return good;
}

enum kw_asides_turn kw_asides_go_on(struct kw_asides *asides, kw_aside_run_fn *run) {
    struct kw_session *session = asides->session;
    struct kw_pipeline_rare *rare = &kw_session_rare(session)->of_pipeline;
    while (!session->pipeline.closing) {
        if (kw_command_awaits_earlier(session)) return KW_ASIDES_WAIT;
        if (!asides->stepped && asides->done == asides->early) {
            asides->stepped = true;
            rare->gathers = &asides->of_step;
            return KW_ASIDES_KEYS;
        }
        if (asides->done == asides->count || has_failed(asides)) break;
        rare->gathers = &asides->replies;
        if (!run_next(asides, run)) return KW_ASIDES_WAIT;
    }
    if (session->pipeline.closing) return KW_ASIDES_OVER;
    kw_session_mark_dirty(session);
    bool aborted = has_failed(asides);
    if (!put_together(asides, &session->pipeline.out)) kw_session_close(session);
    return aborted ? KW_ASIDES_ABORTED : KW_ASIDES_OVER;
}

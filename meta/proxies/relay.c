/*
 * KEYWAY PROXY ASK and ANSWER: relays a question from one proxy to the others (proxy/meta/peer_task.c), so that
 * proxies need no connections to each other. Questions and answers are opaque, and exist only in the leader's memory.
 *
 * The leader pushes a question to the connection on which a proxy has registered, at most once. Each proxy has one
 * question at a time, which bounds its output and the backlog of a frozen one. The reply lists every addressed proxy
 * with its answer, or with null if that did not arrive within ANSWER_MS or was too large.
 */
#include "meta/proxies/relay.h"

#include "base/alloc.h"
#include "base/clock.h"
#include "meta/api/address.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/proxies/registry.h"
#include "meta/state/proxy_record.h"

enum { ANSWER_MS = 2000, HELD_BYTES_MAX = KW_API_OUTPUT_MAX / 2 };

struct target {
    char *id, *address;  /* owned */
    uint64_t session_id; /* of the connection that got the question; 0: not sent yet */
    enum { WAITING, ANSWERED, TOO_LARGE } state;
    struct kw_str answer; /* owned */
};

struct question {
    TAILQ_ENTRY(question) entry;
    struct kw_api_pending *pending; /* argv[0] is the question */
    uint64_t id, due_ms;
    size_t bytes; /* of the answers */
    size_t target_count;
    struct target targets[];
};

struct relay {
    TAILQ_HEAD(, question) questions; /* oldest first */
    uint64_t last_id;
    size_t bytes; /* of the answers to all questions */
};

static struct relay *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_proxy_relay_feature);
}

/* ---- questions */

static void push_question(struct kw_api_session *session, const struct question *question, struct target *target) {
    struct kw_str frame = {0};
    target->session_id = session->id;
    session->asked_until_ms = kw_clock_loop_ms(session->api->loop) + ANSWER_MS;
    kw_str_resp_push(&frame, session->resp, 4);
    kw_str_resp_text(&frame, "keyway");
    kw_str_resp_named_int(&frame, "ask", (long long)question->id);
    kw_str_resp_bulk(&frame, question->pending->argv[0].data, question->pending->argv[0].len);
    kw_api_session_send(session, frame.data, frame.len);
    kw_str_deinit(&frame);
}

/* Sends a proxy its oldest unsent question, unless it is still working on another. */
static void push_next(struct kw_api_session *session) {
    struct question *question;
    if (!session->proxy_id || !session->watch.active || kw_clock_loop_ms(session->api->loop) < session->asked_until_ms)
        return;
    if (session->head && session->head->streaming) return; /* a push cannot interrupt a reply; on_tick() retries */
    TAILQ_FOREACH(question, &state_of(session->api)->questions, entry) {
        for (size_t i = 0; i < question->target_count; i++) {
            struct target *target = &question->targets[i];
            if (target->session_id || strcmp(target->id, session->proxy_id) != 0) continue;
            push_question(session, question, target);
            return;
        }
    }
}

static void push_to_all(struct kw_api *api) {
    struct kw_api_session *next;
    for (struct kw_api_session *session = TAILQ_FIRST(&api->sessions); session; session = next) {
        next = TAILQ_NEXT(session, link);
        push_next(session);
    }
}

void kw_proxy_relay_attach(struct kw_api_session *session, struct kw_arg proxy_id) {
    kw_free(session->proxy_id);
    session->proxy_id = kw_strndup(proxy_id.data, proxy_id.len);
    push_next(session);
}

/* Returns true unless the proxy's record rules out that it serves this client. Client 0 stands for any. */
static bool may_serve(const struct kw_pages_table_item *proxy, uint64_t client_id) {
    uint64_t base;
    if (!client_id || !kw_arg_uint(kw_proxy_record_item(proxy, "clients"), KW_CLIENT_ID_LIMIT, &base)) return true;
    return client_id >= base && client_id - base < KW_CLIENT_ID_SPAN;
}

/* ASK sender client question */
static void handle_proxy_ask(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    struct kw_pages_table_item proxy;
    uint64_t client_id;
    if (!kw_api_args_parse_u64(call, &call->args[1], &client_id) || !kw_api_call_require_leader(call)) return;
    const struct kw_pages_table *proxies = kw_api_table(api, KW_META_PROXIES);
    struct question *question = kw_calloc(1, sizeof(*question) + kw_pages_table_count(proxies) * sizeof(struct target));
    for (uint64_t cursor = 0; kw_pages_table_next(proxies, &cursor, &proxy);) {
        struct kw_arg id = {proxy.key, proxy.key_len}, address = kw_api_address_of_proxy(&proxy);
        if (kw_arg_same(id, call->args[0]) || !may_serve(&proxy, client_id)) continue;
        question->targets[question->target_count++] =
            (struct target){.id = kw_strndup(id.data, id.len), .address = kw_strndup(address.data, address.len)};
    }
    if (question->target_count == 0) {
        kw_free(question);
        kw_str_resp_array(call->out, 0);
        return;
    }
    question->pending = call->pending = kw_api_pending_new(call->session, &call->args[2], 1);
    question->id = ++state_of(api)->last_id;
    question->due_ms = kw_clock_loop_ms(api->loop) + ANSWER_MS;
    TAILQ_INSERT_TAIL(&state_of(api)->questions, question, entry);
    push_to_all(api);
}

/* ---- answers */

/* Returns true if the proxy has shut down, or its registration has expired, without an answer. */
static bool has_left(const struct kw_api *api, const struct target *target) {
    struct kw_pages_table_item proxy;
    return target->state == WAITING && api->raft_node && !kw_api_lookup(api, KW_META_PROXIES, target->id, &proxy);
}

static void complete(struct kw_api *api, struct question *question) {
    struct kw_api_pending *pending = question->pending;
    struct kw_api_list list = {0};
    for (size_t i = 0; i < question->target_count; i++) {
        struct target *target = &question->targets[i];
        if (!has_left(api, target)) {
            kw_api_list_add(&list, target->address, strlen(target->address));
            if (target->state == ANSWERED) {
                kw_str_resp_bulk(&list.items, target->answer.len ? target->answer.data : "", target->answer.len);
            } else {
                kw_str_resp_null(&list.items, pending->resp);
            }
            list.count++;
        }
        kw_str_deinit(&target->answer);
        kw_free(target->address);
        kw_free(target->id);
    }
    KW_ASSERT(state_of(api)->bytes >= question->bytes);
    state_of(api)->bytes -= question->bytes;
    TAILQ_REMOVE(&state_of(api)->questions, question, entry);
    kw_free(question);
    kw_api_list_write(&list, &pending->reply);
    kw_api_pending_done(pending);
}

static void complete_if_ready(struct kw_api *api, struct question *question) {
    for (size_t i = 0; i < question->target_count && kw_clock_loop_ms(api->loop) < question->due_ms; i++) {
        if (question->targets[i].state == WAITING && !has_left(api, &question->targets[i])) return;
    }
    complete(api, question);
}

/* The limits protect the asking connection, which also carries lock requests and is closed if it exceeds its own. */
static void add_part(struct relay *relay, struct question *question, struct target *target, struct kw_arg part) {
    const struct kw_api_session *asker = question->pending->session;
    if (!asker || question->bytes + part.len > KW_RELAY_ANSWERS_MAX ||
        relay->bytes + kw_api_session_unread_bytes(asker) + part.len > HELD_BYTES_MAX) {
        target->state = TOO_LARGE;
        return;
    }
    kw_str_append(&target->answer, part.data, part.len);
    question->bytes += part.len;
    relay->bytes += part.len;
}

/* ANSWER question-id bytes [MORE]. A late answer is ignored. */
static void handle_proxy_answer(struct kw_api_call *call) {
    struct relay *relay = state_of(call->api);
    struct question *question = TAILQ_FIRST(&relay->questions);
    uint64_t id;
    bool more;
    if (!kw_api_args_parse_u64(call, &call->args[0], &id) || !kw_api_args_parse_flag(call, 2, "more", &more)) return;
    kw_str_resp_simple(call->out, "OK");
    while (question && question->id != id) question = TAILQ_NEXT(question, entry);
    for (size_t i = 0; question && i < question->target_count; i++) {
        struct target *target = &question->targets[i];
        if (target->session_id != call->session->id || target->state != WAITING) continue;
        add_part(relay, question, target, call->args[1]);
        if (!more && target->state == WAITING) target->state = ANSWERED;
    }
    if (question) complete_if_ready(call->api, question);
    if (more) return;
    call->session->asked_until_ms = 0;
    push_next(call->session);
}

/* ---- lifecycle */

static void on_open(struct kw_api *api) {
    TAILQ_INIT(&state_of(api)->questions);
}

static void on_tick(struct kw_api *api) {
    struct question *next;
    for (struct question *question = TAILQ_FIRST(&state_of(api)->questions); question; question = next) {
        next = TAILQ_NEXT(question, entry);
        complete_if_ready(api, question);
    }
    push_to_all(api);
}

static void on_stop(struct kw_api *api) {
    struct question *next;
    for (struct question *question = TAILQ_FIRST(&state_of(api)->questions); question; question = next) {
        next = TAILQ_NEXT(question, entry);
        complete(api, question);
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|proxy|answer", -5, KW_API_LOCAL, 0, handle_proxy_answer, 0, "<question-id> <bytes> [MORE]", "Submit a proxy's answer to a relayed question, or a part of it."},
    {"keyway|proxy|ask", 6, KW_API_WRITE, KW_API_NO_ID, handle_proxy_ask, 0, "<id> <client-id> <bytes>", "Relay a question to the proxy of one client, or to all other proxies if the client ID is 0."},
};
/* clang-format on */
const struct kw_api_feature kw_proxy_relay_feature = {
    commands,
    KW_ARRAY_LEN(commands),
    sizeof(struct relay),
    {[KW_API_ON_OPEN] = on_open, [KW_API_ON_TICK] = on_tick, [KW_API_ON_STOP] = on_stop}};

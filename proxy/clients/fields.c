/*
 * The fields of CLIENT LIST, by name. A field is 0 when the proxy does not count as Redis does: its query buffers are
 * shared, and arguments are not kept.
 */
#include "proxy/clients/fields.h"

#include <string.h>

#include "base/base.h"
#include "cluster/acl/user.h"
#include "cluster/catalog/command.h"
#include "cluster/topology/server_profile.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/watch.h"
#include "proxy/session/intake.h"
#include "proxy/session/session.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/multi.h"

/* Values that several fields need, determined once for each line. */
struct kw_client_facts {
    const struct kw_session *session;
    const struct kw_session_rare *rare; /* may be NULL */
    uint32_t now_s;
    size_t unread;   /* bytes of replies that the client has not read */
    size_t received; /* bytes of a request that is not complete */
};

void kw_client_flags(const struct kw_session *session, char out[KW_CLIENT_FLAGS_MAX]) {
    const struct kw_tracking_options *now = kw_tracking_options(session);
    const struct {
        bool set;
        char letter;
    } flags[] = {
        {session->monitor, 'O'},
        {session->subscribed, 'P'},
        {session->transaction != NULL, 'x'},
        {session->pipeline.hold || session->pipeline.blocked || session->wait_unpause, 'b'},
        {session->pipeline.tracking, 't'},
        {kw_tracking_is_broken(session), 'R'},
        {now && now->bcast, 'B'},
        {session->pipeline.close_after_reply || session->pipeline.ended, 'c'},
        {session->no_evict, 'e'},
        {session->pipeline.no_touch, 'T'},
    };
    char *at = out;
    for (size_t i = 0; i < KW_ARRAY_LEN(flags); i++) {
        if (flags[i].set) *at++ = flags[i].letter;
    }
    if (at == out) *at++ = 'N';
    *at = '\0';
}

/* ---- One function for each field. */

static void put_number(struct kw_str *out, unsigned long long value) {
    kw_str_printf(out, "%llu", value);
}

static void put_text(struct kw_str *out, const char *text) {
    if (text) kw_str_append_text(out, text);
}

static void put_id(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->session->pipeline.id);
}

static void put_addr(struct kw_str *out, const struct kw_client_facts *facts) {
    char address[KW_CLIENT_ADDR_MAX];
    kw_session_peer(facts->session, address, sizeof(address));
    put_text(out, address);
}

static void put_laddr(struct kw_str *out, const struct kw_client_facts *facts) {
    char address[KW_CLIENT_ADDR_MAX];
    kw_session_local(facts->session, address, sizeof(address));
    put_text(out, address);
}

static void put_fd(struct kw_str *out, const struct kw_client_facts *facts) {
    kw_str_printf(out, "%d", kw_stream_fd(&facts->session->stream));
}

static void put_name(struct kw_str *out, const struct kw_client_facts *facts) {
    if (facts->rare) put_text(out, facts->rare->name);
}

static void put_age(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->now_s - facts->session->created_s);
}

static void put_idle(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->now_s - facts->session->last_s);
}

static void put_flags(struct kw_str *out, const struct kw_client_facts *facts) {
    char flags[KW_CLIENT_FLAGS_MAX];
    kw_client_flags(facts->session, flags);
    put_text(out, flags);
}

static void put_capa(struct kw_str *out, const struct kw_client_facts *facts) {
    if (facts->session->capa_redirect) put_text(out, "r");
}

static void put_sub(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, kw_pubsub_count(facts->session, KW_TOPIC_CHANNEL));
}

static void put_psub(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, kw_pubsub_count(facts->session, KW_TOPIC_PATTERN));
}

static void put_ssub(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, kw_pubsub_count(facts->session, KW_TOPIC_SHARD));
}

static void put_multi(struct kw_str *out, const struct kw_client_facts *facts) {
    kw_str_printf(out, "%d", kw_transaction_length(facts->session));
}

/* Only the node knows how many keys are watched, so this is 1 or 0. */
static void put_watch(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, kw_watch_holds(&facts->session->pipeline));
}

static void put_qbuf(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->received);
}

static void put_omem(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->unread);
}

static void put_tot_mem(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, sizeof(*facts->session) + facts->unread + facts->received);
}

static void put_events(struct kw_str *out, const struct kw_client_facts *facts) {
    put_text(out, facts->session->stream.writing ? "rw" : "r");
}

static void put_cmd(struct kw_str *out, const struct kw_client_facts *facts) {
    uint16_t last = facts->session->last_command;
    const struct kw_command *cmd = last ? kw_command_by_id(last - 1U) : NULL;
    put_text(out, cmd ? cmd->name : "NULL");
}

static void put_user(struct kw_str *out, const struct kw_client_facts *facts) {
    put_text(out, facts->session->user->name);
}

static void put_db(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->session->pipeline.database);
}

static void put_redir(struct kw_str *out, const struct kw_client_facts *facts) {
    const struct kw_tracking_options *now = kw_tracking_options(facts->session);
    kw_str_printf(out, "%lld", now ? (long long)now->redirect : -1);
}

static void put_resp(struct kw_str *out, const struct kw_client_facts *facts) {
    kw_str_printf(out, "%d", kw_session_resp(facts->session));
}

static void put_lib_name(struct kw_str *out, const struct kw_client_facts *facts) {
    if (facts->rare) put_text(out, facts->rare->lib_name);
}

static void put_lib_ver(struct kw_str *out, const struct kw_client_facts *facts) {
    if (facts->rare) put_text(out, facts->rare->lib_version);
}

static void put_worker(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->session->worker->index);
}

static void put_inflight(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->session->pipeline.inflight);
}

static void put_parked(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->session->pipeline.parked);
}

static void put_held(struct kw_str *out, const struct kw_client_facts *facts) {
    put_number(out, facts->session->pipeline.held_bytes);
}

static const struct {
    const char *name;
    void (*print)(struct kw_str *out, const struct kw_client_facts *facts);
} known[] = {
    {"id", put_id},           {"addr", put_addr},         {"laddr", put_laddr},       {"fd", put_fd},
    {"name", put_name},       {"age", put_age},           {"idle", put_idle},         {"flags", put_flags},
    {"db", put_db},           {"sub", put_sub},           {"psub", put_psub},         {"ssub", put_ssub},
    {"multi", put_multi},     {"watch", put_watch},       {"qbuf", put_qbuf},         {"omem", put_omem},
    {"tot-mem", put_tot_mem}, {"events", put_events},     {"cmd", put_cmd},           {"user", put_user},
    {"redir", put_redir},     {"resp", put_resp},         {"lib-name", put_lib_name}, {"lib-ver", put_lib_ver},
    {"worker", put_worker},   {"inflight", put_inflight}, {"waiting", put_parked},    {"held-mem", put_held},
    {"capa", put_capa},
};

/* ---- A line. */

static const char redis_7_0[] =
    "id=0 addr= laddr= fd=0 name= age=0 idle=0 flags= db=0 sub=0 psub=0 ssub=0 multi=0 qbuf=0 qbuf-free=0 argv-mem=0 "
    "multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events= cmd= user= redir=0 resp=0";

/*
 * `inflight`: commands without a reply; `waiting`: those that wait for a shard; `held-mem`: replies that came too
 * early.
 */
static const char own[] = "id=0 addr= name= worker=0 age=0 idle=0 cmd= inflight=0 waiting=0 held-mem=0 omem=0";

static void take_fields(struct kw_client_fields *fields, const char *text) {
    fields->count = 0;
    while (*text && fields->count < KW_ARRAY_LEN(fields->list)) {
        struct kw_client_field *field = &fields->list[fields->count++];
        size_t name = strcspn(text, "=");
        *field = (struct kw_client_field){.text = text, .len = strcspn(text, " ")};
        for (size_t i = 0; i < KW_ARRAY_LEN(known); i++) {
            if (strlen(known[i].name) != name || memcmp(known[i].name, text, name) != 0) continue;
            field->print = known[i].print;
            field->len = name + 1;
        }
        text += strcspn(text, " ");
        text += *text == ' ';
    }
}

void kw_client_fields_init(struct kw_client_fields *fields, const struct kw_server_profile *profile) {
    take_fields(fields, profile && profile->client_fields[0] ? profile->client_fields : redis_7_0);
}

void kw_client_fields_init_own(struct kw_client_fields *fields) {
    take_fields(fields, own);
}

void kw_client_fields_print(const struct kw_client_fields *fields, const struct kw_session *session,
                            struct kw_str *out) {
    struct kw_client_facts facts = {
        .session = session,
        .rare = session->rare,
        .now_s = (uint32_t)(kw_worker_now_us(session->worker) / 1000000),
        .unread = kw_session_output_bytes(session) + session->pipeline.held_bytes,
        .received = kw_intake_bytes_held(session),
    };
    for (size_t i = 0; i < fields->count; i++) {
        const struct kw_client_field *field = &fields->list[i];
        if (i) kw_str_append(out, " ", 1);
        kw_str_append(out, field->text, field->len);
        if (field->print) field->print(out, &facts);
    }
    kw_str_append(out, "\n", 1);
}

/*
 * Maps CLIENT LIST field names to session state. Fields that the proxy does not track are reported as 0: unlike Redis,
 * it shares query buffers and does not retain arguments.
 */
#include "proxy/clients/fields.h"

#include "cluster/catalog/command.h"
#include "cluster/topology/server_profile.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/intake.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"
#include "proxy/tracking/tracking.h"

/* Writes the letters of the `flags` field, or "N" if no flag is set. */
static void print_flags(const struct kw_session *session, char *out) {
    const struct kw_tracking_options *tracking = kw_tracking_options(session);
    const struct {
        bool set;
        char letter;
    } flags[] = {
        {session->monitor, 'O'},
        {session->subscribed, 'P'},
        {session->transaction != NULL, 'x'},
        {session->pipeline.order.has_exclusive || session->pipeline.blocked || session->wait_unpause, 'b'},
        {session->pipeline.tracking, 't'},
        {kw_tracking_is_broken(session), 'R'},
        {tracking && tracking->bcast, 'B'},
        {session->pipeline.close_after_reply || session->pipeline.input_closed, 'c'},
        {session->by_unix_socket, 'U'},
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

/* ---- Fields. Those before ADDR are numeric. */

/* clang-format off */
enum field {
    UNKNOWN, ID, FD, AGE, IDLE, DB, SUB, PSUB, SSUB, MULTI, WATCH, QBUF, OMEM, TOT_MEM, MULTI_MEM, REDIR, RESP, WORKER,
    INFLIGHT, WAITING, HELD_MEM, ADDR, LADDR, NAME, FLAGS, EVENTS, CMD, USER, LIB_NAME, LIB_VER, CAPA, FIELD_COUNT
};
/* clang-format on */

static const char *const names[FIELD_COUNT] = {
    [ID] = "id",     [FD] = "fd",         [AGE] = "age",           [IDLE] = "idle",           [DB] = "db",
    [SUB] = "sub",   [PSUB] = "psub",     [SSUB] = "ssub",         [MULTI] = "multi",         [WATCH] = "watch",
    [QBUF] = "qbuf", [OMEM] = "omem",     [TOT_MEM] = "tot-mem",   [MULTI_MEM] = "multi-mem", [REDIR] = "redir",
    [RESP] = "resp", [WORKER] = "worker", [INFLIGHT] = "inflight", [WAITING] = "waiting",     [HELD_MEM] = "held-mem",
    [ADDR] = "addr", [LADDR] = "laddr",   [NAME] = "name",         [FLAGS] = "flags",         [EVENTS] = "events",
    [CMD] = "cmd",   [USER] = "user",     [LIB_NAME] = "lib-name", [LIB_VER] = "lib-ver",     [CAPA] = "capa"};

static long long field_number(const struct kw_session *session, enum field field) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    uint32_t now_s = kw_worker_now_s(session->worker);
    switch (field) {
    case ID: return (long long)pipeline->id;
    case FD: return kw_stream_fd(&session->stream);
    case AGE: return now_s - session->created_s;
    case IDLE: return now_s - session->last_s;
    case DB: return pipeline->database;
    case SUB: return (long long)kw_pubsub_count(session, KW_TOPIC_CHANNEL);
    case PSUB: return (long long)kw_pubsub_count(session, KW_TOPIC_PATTERN);
    case SSUB: return (long long)kw_pubsub_count(session, KW_TOPIC_SHARD);
    case MULTI: return kw_transaction_length(session);
    case WATCH: return kw_watch_is_open(pipeline); /* only the node knows how many keys are watched */
    case QBUF: return (long long)kw_intake_bytes_held(session);
    case OMEM: return (long long)kw_session_output_bytes(session) + (long long)pipeline->held_bytes;
    case TOT_MEM: return (long long)sizeof(*session) + (long long)kw_flow_control_memory(session);
    case MULTI_MEM: return (long long)kw_transaction_bytes(session);
    case REDIR: return kw_tracking_options(session) ? (long long)kw_tracking_options(session)->redirect : -1;
    case RESP: return kw_session_resp(session);
    case WORKER: return session->worker->index;
    case INFLIGHT: return pipeline->inflight;
    case WAITING: return pipeline->order.parked;
    case HELD_MEM: return (long long)pipeline->held_bytes;
    default: return 0;
    }
}

/* Returns NULL for an empty value. The result may be in `buffer`. */
static const char *field_text(const struct kw_session *session, enum field field, char buffer[KW_ADDRESS_TEXT_SIZE]) {
    const struct kw_session_cold *cold = session->cold;
    const struct kw_command *last = session->last_command ? kw_command_by_id(session->last_command - 1U) : NULL;
    switch (field) {
    case ADDR: kw_session_peer(session, buffer, KW_ADDRESS_TEXT_SIZE); return buffer;
    case LADDR: kw_session_local(session, buffer, KW_ADDRESS_TEXT_SIZE); return buffer;
    case FLAGS: print_flags(session, buffer); return buffer;
    case NAME: return cold ? cold->name : NULL;
    case LIB_NAME: return cold ? cold->lib_name : NULL;
    case LIB_VER: return cold ? cold->lib_version : NULL;
    case EVENTS: return session->stream.writing ? "rw" : "r";
    case CMD: return last ? last->name : "NULL";
    case USER: return session->user->name;
    case CAPA: return session->capa_redirect ? "r" : NULL;
    default: return NULL;
    }
}

static enum field find_field(struct kw_arg name) {
    enum field field = FIELD_COUNT - 1;
    while (field != UNKNOWN && !kw_arg_equals(name, names[field])) field--;
    return field;
}

const char *kw_client_fields_text(const struct kw_session *session, const char *name,
                                  char buffer[KW_ADDRESS_TEXT_SIZE]) {
    return field_text(session, find_field(kw_arg_of(name)), buffer);
}

/* ---- Line formats */

static const char redis_7_0_format[] =
    "id=0 addr= laddr= fd=0 name= age=0 idle=0 flags= db=0 sub=0 psub=0 ssub=0 multi=0 qbuf=0 qbuf-free=0 argv-mem=0 "
    "multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events= cmd= user= redir=0 resp=0";

/* inflight: commands awaiting a reply. waiting: commands waiting for a shard. held-mem: out-of-order replies. */
static const char keyway_format[] =
    "id=0 addr= name= worker=0 age=0 idle=0 cmd= inflight=0 waiting=0 held-mem=0 omem=0";

static void parse_format(struct kw_client_fields *fields, const char *format) {
    fields->count = 0;
    for (struct kw_arg rest = kw_arg_of(format); rest.len && fields->count < KW_ARRAY_LEN(fields->list);) {
        struct kw_arg whole = kw_arg_cut(&rest, ' '), value = whole, name = kw_arg_cut(&value, '=');
        enum field id = find_field(name);
        fields->list[fields->count++] = (struct kw_client_field){whole.data, id ? name.len + 1 : whole.len, id};
    }
}

void kw_client_fields_init(struct kw_client_fields *fields, const struct kw_server_profile *profile) {
    parse_format(fields, profile && profile->client_fields[0] ? profile->client_fields : redis_7_0_format);
}

void kw_client_fields_init_keyway(struct kw_client_fields *fields) {
    parse_format(fields, keyway_format);
}

void kw_client_fields_print(const struct kw_client_fields *fields, const struct kw_session *session,
                            struct kw_str *out) {
    char buffer[KW_ADDRESS_TEXT_SIZE];
    for (size_t i = 0; i < fields->count; i++) {
        const struct kw_client_field *field = &fields->list[i];
        if (i) kw_str_append(out, " ", 1);
        kw_str_append(out, field->text, field->len);
        const char *text = field_text(session, field->id, buffer);
        if (text) kw_str_append_text(out, text);
        if (field->id != UNKNOWN && field->id < ADDR) kw_str_printf(out, "%lld", field_number(session, field->id));
    }
    kw_str_append(out, "\n", 1);
}

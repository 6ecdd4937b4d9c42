/*
 * A table of the conditions: the word, the first servers that have it, and how its value is parsed. When a condition is
 * repeated the last one counts, as in the servers. Only ids add up, where several are allowed.
 */
#include "proxy/clients/filter.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/acl/users.h"
#include "cluster/topology/topology.h"
#include "proxy/clients/fields.h"
#include "proxy/core/worker.h"
#include "proxy/session/session.h"

enum { QUOTED_MAX = 128, TEXT_MAX = 4096 };
enum client_type { NORMAL, PUBSUB, NOBODY };

enum value { IDS, TYPE, USER, SECONDS, DATABASE, FLAGS, CAPABILITIES, TEXT };

static const struct row {
    const char *word; /* from Valkey 9 on also with NOT- in front */
    enum kw_client_subject subject;
    enum kw_generation since;
    enum value value;
} rows[] = {
    {"id", KW_BY_ID, KW_REDIS_7_0, IDS},
    {"type", KW_BY_TYPE, KW_REDIS_7_0, TYPE},
    {"user", KW_BY_USER, KW_REDIS_7_0, USER},
    {"addr", KW_BY_ADDR, KW_REDIS_7_0, TEXT},
    {"laddr", KW_BY_LADDR, KW_REDIS_7_0, TEXT},
    {"maxage", KW_BY_MAXAGE, KW_REDIS_7_4, SECONDS},
    {"name", KW_BY_NAME, KW_VALKEY_9_0, TEXT},
    {"idle", KW_BY_IDLE, KW_VALKEY_9_0, SECONDS},
    {"flags", KW_BY_FLAGS, KW_VALKEY_9_0, FLAGS},
    {"lib-name", KW_BY_LIB_NAME, KW_VALKEY_9_0, TEXT},
    {"lib-ver", KW_BY_LIB_VER, KW_VALKEY_9_0, TEXT},
    {"db", KW_BY_DB, KW_VALKEY_9_0, DATABASE},
    {"capa", KW_BY_CAPA, KW_VALKEY_9_0, CAPABILITIES},
    {"ip", KW_BY_IP, KW_VALKEY_9_0, TEXT},
};

static void condition_clear(struct kw_client_condition *condition) {
    kw_free(condition->text);
    kw_free(condition->ids);
    kw_free(condition->sorted);
    *condition = (struct kw_client_condition){0};
}

void kw_client_filter_deinit(struct kw_client_filter *filter) {
    for (size_t i = 0; i < KW_CLIENT_SUBJECTS; i++) {
        condition_clear(&filter->is[i]);
        condition_clear(&filter->is_not[i]);
    }
}

/* ---- Parsing. */

/* The state of the parser. */
struct reader {
    struct kw_client_filter *filter;
    enum kw_generation servers;
    const struct kw_arg *words;
    size_t count, at; /* `at` is the index of the next word */
    struct kw_str *error;
};

static bool fail(struct reader *reader, const char *text) {
    kw_str_resp_error(reader->error, "ERR %s", text);
    return false;
}

static bool quote(struct reader *reader, const char *before, const struct kw_arg *word) {
    int len = (int)(word->len < QUOTED_MAX ? word->len : QUOTED_MAX);
    kw_str_resp_error(reader->error, "ERR %s'%.*s'", before, len, word->data);
    return false;
}

static int ascending(const void *a, const void *b) {
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

/* Makes room for as many ids as there are words left. */
static void add_ids_room(struct kw_client_condition *condition, const struct reader *reader) {
    size_t most = condition->id_count + reader->count - reader->at + 1;
    condition->ids = kw_realloc(condition->ids, most * sizeof(*condition->ids));
}

static void sort_ids(struct kw_client_condition *condition) {
    size_t size = condition->id_count * sizeof(*condition->ids);
    condition->sorted = kw_realloc(condition->sorted, size ? size : 1);
    if (!size) return;
    memcpy(condition->sorted, condition->ids, size);
    qsort(condition->sorted, condition->id_count, sizeof(*condition->ids), ascending);
}

/* Parses one id, or from Valkey 8.1 on all ids up to a word that is not a number. */
static bool take_ids(struct reader *reader, struct kw_client_condition *condition) {
    bool several = reader->servers >= KW_VALKEY_8_1;
    if (!several) condition_clear(condition);
    condition->set = true;
    add_ids_room(condition, reader);
    while (reader->at < reader->count) {
        long long id;
        bool number = kw_arg_int(&reader->words[reader->at], &id);
        if (several && !number) break;
        if (!number || id < 1) return fail(reader, "client-id should be greater than 0");
        condition->ids[condition->id_count++] = (uint64_t)id;
        reader->at++;
        if (!several) break;
    }
    sort_ids(condition);
    return true;
}

static bool take_type(struct reader *reader, struct kw_client_condition *condition, const struct kw_arg *word) {
    static const struct {
        const char *name;
        enum client_type type;
        enum kw_generation since;
    } types[] = {
        {"normal", NORMAL, KW_REDIS_7_0}, {"pubsub", PUBSUB, KW_REDIS_7_0},  {"master", NOBODY, KW_REDIS_7_0},
        {"slave", NOBODY, KW_REDIS_7_0},  {"replica", NOBODY, KW_REDIS_7_0}, {"primary", NOBODY, KW_VALKEY_8_0},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (types[i].since > reader->servers || !kw_arg_is(word, types[i].name)) continue;
        condition->number = types[i].type;
        return true;
    }
    return quote(reader, "Unknown client type ", word);
}

static bool take_seconds(struct reader *reader, struct kw_client_condition *condition, const struct row *row,
                         const struct kw_arg *word) {
    char text[64];
    bool number = kw_arg_int(word, &condition->number);
    if (number && condition->number > 0) return true;
    snprintf(text, sizeof(text), "%s %s", row->word,
             number ? "should be greater than 0" : "is not an integer or out of range");
    return fail(reader, text);
}

/* A text that is longer than any address or name here is cut. It matches no client either way. */
static void take_text(struct kw_client_condition *condition, const struct kw_arg *word) {
    condition->text = kw_strndup(word->data, word->len < TEXT_MAX ? word->len : TEXT_MAX);
}

static bool take_letters(struct reader *reader, struct kw_client_condition *condition, const struct kw_arg *word,
                         const char *letters, const char *what) {
    char text[64 + QUOTED_MAX];
    take_text(condition, word);
    if (condition->text[strspn(condition->text, letters)] == '\0') return true;
    snprintf(text, sizeof(text), "Unknown %s found in the provided filter: %.*s", what, QUOTED_MAX, condition->text);
    return fail(reader, text);
}

static bool take_value(struct reader *reader, struct kw_client_condition *condition, const struct row *row) {
    if (row->value == IDS) return take_ids(reader, condition);
    const struct kw_arg *word = &reader->words[reader->at++];
    condition_clear(condition);
    condition->set = true;
    switch (row->value) {
    case TYPE: return take_type(reader, condition, word);
    case SECONDS: return take_seconds(reader, condition, row, word);
    case FLAGS: return take_letters(reader, condition, word, "AbBcdeIiMNOPrRStTuUx", "flags");
    case CAPABILITIES: return take_letters(reader, condition, word, "r", "capa");
    case DATABASE:
        if (kw_arg_int(word, &condition->number)) return true;
        return fail(reader, "DB is not an integer or out of range");
    case USER:
        take_text(condition, word);
        return kw_users_find(reader->filter->users, word) || quote(reader, "No such user ", word);
    default: take_text(condition, word); return true;
    }
}

static bool take_skip_me(struct reader *reader) {
    const struct kw_arg *word = &reader->words[reader->at++];
    reader->filter->skip_me = kw_arg_is(word, "yes");
    return reader->filter->skip_me || kw_arg_is(word, "no") || fail(reader, "syntax error");
}

/* Parses the next condition and its value. */
static bool take_next(struct reader *reader) {
    struct kw_arg word = reader->words[reader->at++];
    bool more = reader->at < reader->count;
    if (more && kw_arg_is(&word, "skipme")) return take_skip_me(reader);
    bool inverted =
        reader->servers >= KW_VALKEY_9_0 && word.len > 4 && kw_arg_is(&(struct kw_arg){word.data, 4}, "not-");
    if (inverted) word = (struct kw_arg){word.data + 4, word.len - 4};
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        const struct row *row = &rows[i];
        if (row->since > reader->servers || !kw_arg_is(&word, row->word)) continue;
        if (inverted && row->value == SECONDS) break;
        if (!more && (row->value != IDS || reader->servers < KW_VALKEY_8_1)) break;
        struct kw_client_condition *side = inverted ? reader->filter->is_not : reader->filter->is;
        return take_value(reader, &side[row->subject], row);
    }
    return fail(reader, "syntax error");
}

bool kw_client_filter_kill(struct kw_client_filter *filter, enum kw_generation servers, const struct kw_arg *words,
                           size_t count, struct kw_str *error) {
    struct reader reader = {filter, servers, words, count, 0, error};
    while (reader.at < count) {
        if (!take_next(&reader)) return false;
    }
    return true;
}

/* Parses ID and the numbers behind it, as servers before Valkey 8.1 do. */
static bool take_listed_ids(struct reader *reader) {
    struct kw_client_condition *condition = &reader->filter->is[KW_BY_ID];
    condition->set = true;
    add_ids_room(condition, reader);
    for (; reader->at < reader->count; reader->at++) {
        long long id;
        if (!kw_arg_int(&reader->words[reader->at], &id)) return fail(reader, "Invalid client ID");
        condition->ids[condition->id_count++] = (uint64_t)id;
    }
    sort_ids(condition);
    return true;
}

bool kw_client_filter_list(struct kw_client_filter *filter, enum kw_generation servers, const struct kw_arg *words,
                           size_t count, struct kw_str *error) {
    struct reader reader = {filter, servers, words, count, 1, error};
    if (count == 0) return true;
    if (count > 1 && servers >= KW_VALKEY_8_1) return kw_client_filter_kill(filter, servers, words, count, error);
    if (count > 1 && kw_arg_is(&words[0], "id")) return take_listed_ids(&reader);
    if (count != 2 || !kw_arg_is(&words[0], "type")) return fail(&reader, "syntax error");
    filter->is[KW_BY_TYPE].set = true;
    return take_type(&reader, &filter->is[KW_BY_TYPE], &words[1]);
}

void kw_client_filter_addr(struct kw_client_filter *filter, const struct kw_arg *address) {
    filter->is[KW_BY_ADDR].set = true;
    take_text(&filter->is[KW_BY_ADDR], address);
}

/* ---- Matching. */

static bool same(const char *text, const char *want) {
    return text && strcmp(text, want) == 0;
}

/* Compares the client's address without its port, and without brackets for IPv6. */
static bool is_from(const struct kw_session *session, const char *ip) {
    char address[KW_CLIENT_ADDR_MAX];
    kw_session_peer(session, address, sizeof(address));
    char *colon = strrchr(address, ':');
    if (colon) *colon = '\0';
    size_t len = strlen(address);
    if (address[0] != '[' || len < 2) return strcmp(address, ip) == 0;
    address[len - 1] = '\0';
    return strcmp(address + 1, ip) == 0;
}

static bool has_flags(const struct kw_session *session, const char *letters) {
    char flags[KW_CLIENT_FLAGS_MAX];
    kw_client_flags(session, flags);
    for (; *letters; letters++) {
        if (!strchr(flags, *letters)) return false;
    }
    return true;
}

static bool is_at(const struct kw_session *session, const char *want, bool local) {
    char address[KW_CLIENT_ADDR_MAX];
    (local ? kw_session_local : kw_session_peer)(session, address, sizeof(address));
    return strcmp(address, want) == 0;
}

static bool holds(enum kw_client_subject subject, const struct kw_client_condition *want,
                  const struct kw_session *session) {
    const struct kw_session_rare *rare = session->rare;
    uint32_t now_s = (uint32_t)(kw_worker_now_us(session->worker) / 1000000);
    switch (subject) {
    case KW_BY_ID:
        return want->id_count &&
               bsearch(&session->pipeline.id, want->sorted, want->id_count, sizeof(session->pipeline.id), ascending);
    case KW_BY_TYPE: return want->number == (session->subscribed ? PUBSUB : NORMAL);
    case KW_BY_ADDR: return is_at(session, want->text, false);
    case KW_BY_LADDR: return is_at(session, want->text, true);
    case KW_BY_MAXAGE: return now_s - session->created_s >= want->number;
    case KW_BY_IDLE: return now_s - session->last_s >= want->number;
    case KW_BY_NAME: return rare && same(rare->name, want->text);
    case KW_BY_LIB_NAME: return rare && same(rare->lib_name, want->text);
    case KW_BY_LIB_VER: return rare && same(rare->lib_version, want->text);
    case KW_BY_FLAGS: return has_flags(session, want->text);
    case KW_BY_DB: return want->number == session->pipeline.database;
    case KW_BY_CAPA: return want->text[0] == '\0' || session->capa_redirect;
    case KW_BY_IP: return is_from(session, want->text);
    default: return same(session->user->name, want->text);
    }
}

bool kw_client_filter_match(const struct kw_client_filter *filter, const struct kw_session *session, uint64_t me) {
    if (filter->skip_me && session->pipeline.id == me) return false;
    for (enum kw_client_subject by = 0; by < KW_CLIENT_SUBJECTS; by++) {
        if (filter->is[by].set && !holds(by, &filter->is[by], session)) return false;
        if (filter->is_not[by].set && holds(by, &filter->is_not[by], session)) return false;
    }
    return true;
}

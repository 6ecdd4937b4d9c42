/*
 * Parses and matches client filters. A table lists each keyword, the first server version that supports it, and its
 * value type. As in Redis, the last of a repeated condition wins, except that IDs accumulate where a list is allowed.
 */
#include "proxy/clients/filter.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/acl/users.h"
#include "proxy/clients/fields.h"
#include "proxy/core/worker.h"
#include "proxy/session/session.h"

enum { QUOTED_MAX = 128, TEXT_MAX = 4096 };
enum client_type { NORMAL, PUBSUB, REPLICATION };

enum value { IDS, TYPE, USER, SECONDS, DATABASE, FLAGS, CAPABILITIES, TEXT };

static const struct keyword {
    const char *name; /* Valkey 9 and later also accept a NOT- prefix */
    enum kw_generation since;
    enum value value;
} keywords[KW_CLIENT_ATTR_COUNT] = {
    [KW_BY_ID] = {"id", KW_REDIS_7_0, IDS},
    [KW_BY_TYPE] = {"type", KW_REDIS_7_0, TYPE},
    [KW_BY_USER] = {"user", KW_REDIS_7_0, USER},
    [KW_BY_ADDR] = {"addr", KW_REDIS_7_0, TEXT},
    [KW_BY_LADDR] = {"laddr", KW_REDIS_7_0, TEXT},
    [KW_BY_MAXAGE] = {"maxage", KW_REDIS_7_4, SECONDS},
    [KW_BY_NAME] = {"name", KW_VALKEY_9_0, TEXT},
    [KW_BY_IDLE] = {"idle", KW_VALKEY_9_0, SECONDS},
    [KW_BY_FLAGS] = {"flags", KW_VALKEY_9_0, FLAGS},
    [KW_BY_LIB_NAME] = {"lib-name", KW_VALKEY_9_0, TEXT},
    [KW_BY_LIB_VER] = {"lib-ver", KW_VALKEY_9_0, TEXT},
    [KW_BY_DB] = {"db", KW_VALKEY_9_0, DATABASE},
    [KW_BY_CAPA] = {"capa", KW_VALKEY_9_0, CAPABILITIES},
    [KW_BY_IP] = {"ip", KW_VALKEY_9_0, TEXT},
};

static void condition_clear(struct kw_client_condition *condition) {
    kw_free(condition->text);
    kw_free(condition->ids);
    kw_free(condition->sorted);
    *condition = (struct kw_client_condition){0};
}

void kw_client_filter_deinit(struct kw_client_filter *filter) {
    for (size_t i = 0; i < KW_CLIENT_ATTR_COUNT; i++) {
        condition_clear(&filter->is[i]);
        condition_clear(&filter->is_not[i]);
    }
}

/* ---- Parsing. */

struct parser {
    struct kw_client_filter *filter;
    enum kw_generation generation;
    const struct kw_arg *argv;
    size_t argc, pos; /* `pos` indexes the next argument */
    struct kw_str *error;
};

KW_PRINTF(2, 3) static bool fail(struct parser *parser, const char *format, ...) {
    char text[64 + QUOTED_MAX];
    va_list values;
    va_start(values, format);
    vsnprintf(text, sizeof(text), format, values);
    va_end(values);
    kw_str_resp_error(parser->error, "ERR %s", text);
    return false;
}

static int quoted_len(const struct kw_arg *arg) {
    return (int)(arg->len < QUOTED_MAX ? arg->len : QUOTED_MAX);
}

static int compare_ids(const void *a, const void *b) {
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

/* Grows the ID array to fit all remaining arguments. */
static void reserve_ids(struct kw_client_condition *condition, const struct parser *parser) {
    size_t capacity = condition->id_count + parser->argc - parser->pos + 1;
    condition->ids = kw_realloc(condition->ids, capacity * sizeof(*condition->ids));
}

static void sort_ids(struct kw_client_condition *condition) {
    size_t size = condition->id_count * sizeof(*condition->ids);
    condition->sorted = kw_realloc(condition->sorted, size ? size : 1);
    if (!size) return;
    memcpy(condition->sorted, condition->ids, size);
    qsort(condition->sorted, condition->id_count, sizeof(*condition->ids), compare_ids);
}

/* Parses one ID or, for Valkey 8.1 and later, all IDs up to the first non-numeric argument. */
static bool parse_ids(struct parser *parser, struct kw_client_condition *condition) {
    bool allow_list = parser->generation >= KW_VALKEY_8_1;
    if (!allow_list) condition_clear(condition);
    condition->set = true;
    reserve_ids(condition, parser);
    while (parser->pos < parser->argc) {
        long long id;
        bool number = kw_arg_int(&parser->argv[parser->pos], &id);
        if (allow_list && !number) break;
        if (!number || id < 1) return fail(parser, "client-id should be greater than 0");
        condition->ids[condition->id_count++] = (uint64_t)id;
        parser->pos++;
        if (!allow_list) break;
    }
    sort_ids(condition);
    return true;
}

static bool parse_type(struct parser *parser, struct kw_client_condition *condition, const struct kw_arg *arg) {
    static const struct {
        const char *name;
        enum client_type type;
        enum kw_generation since;
    } types[] = {
        {"normal", NORMAL, KW_REDIS_7_0},       {"pubsub", PUBSUB, KW_REDIS_7_0},
        {"master", REPLICATION, KW_REDIS_7_0},  {"slave", REPLICATION, KW_REDIS_7_0},
        {"replica", REPLICATION, KW_REDIS_7_0}, {"primary", REPLICATION, KW_VALKEY_8_0},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (types[i].since > parser->generation || !kw_arg_is(arg, types[i].name)) continue;
        condition->number = types[i].type;
        return true;
    }
    return fail(parser, "Unknown client type '%.*s'", quoted_len(arg), arg->data);
}

/* Truncates a value that is longer than any address or name. It matches no client either way. */
static void copy_text(struct kw_client_condition *condition, const struct kw_arg *arg) {
    condition->text = kw_strndup(arg->data, arg->len < TEXT_MAX ? arg->len : TEXT_MAX);
}

static bool parse_letters(struct parser *parser, struct kw_client_condition *condition, const struct kw_arg *arg,
                          const char *letters, const char *kind) {
    copy_text(condition, arg);
    if (condition->text[strspn(condition->text, letters)] == '\0') return true;
    return fail(parser, "Unknown %s found in the provided filter: %.*s", kind, QUOTED_MAX, condition->text);
}

static bool parse_value(struct parser *parser, struct kw_client_condition *condition, const struct keyword *keyword) {
    if (keyword->value == IDS) return parse_ids(parser, condition);
    const struct kw_arg *arg = &parser->argv[parser->pos++];
    condition_clear(condition);
    condition->set = true;
    switch (keyword->value) {
    case TYPE: return parse_type(parser, condition, arg);
    case SECONDS:
        if (!kw_arg_int(arg, &condition->number))
            return fail(parser, "%s is not an integer or out of range", keyword->name);
        return condition->number > 0 || fail(parser, "%s should be greater than 0", keyword->name);
    case FLAGS: return parse_letters(parser, condition, arg, "AbBcdeIiMNOPrRStTuUx", "flags");
    case CAPABILITIES: return parse_letters(parser, condition, arg, "r", "capa");
    case DATABASE:
        if (kw_arg_int(arg, &condition->number)) return true;
        return fail(parser, "DB is not an integer or out of range");
    case USER:
        copy_text(condition, arg);
        return kw_users_find(parser->filter->users, arg) ||
               fail(parser, "No such user '%.*s'", quoted_len(arg), arg->data);
    default: copy_text(condition, arg); return true;
    }
}

static bool parse_skip_me(struct parser *parser) {
    const struct kw_arg *arg = &parser->argv[parser->pos++];
    parser->filter->skip_me = kw_arg_is(arg, "yes");
    return parser->filter->skip_me || kw_arg_is(arg, "no") || fail(parser, "syntax error");
}

/* Parses the next condition and its value. */
static bool parse_condition(struct parser *parser) {
    struct kw_arg arg = parser->argv[parser->pos++];
    bool more = parser->pos < parser->argc;
    if (more && kw_arg_is(&arg, "skipme")) return parse_skip_me(parser);
    bool inverted =
        parser->generation >= KW_VALKEY_9_0 && arg.len > 4 && kw_arg_is(&(struct kw_arg){arg.data, 4}, "not-");
    if (inverted) arg = (struct kw_arg){arg.data + 4, arg.len - 4};
    for (size_t i = 0; i < KW_ARRAY_LEN(keywords); i++) {
        const struct keyword *keyword = &keywords[i];
        if (keyword->since > parser->generation || !kw_arg_is(&arg, keyword->name)) continue;
        if (inverted && keyword->value == SECONDS) break;
        if (!more && (keyword->value != IDS || parser->generation < KW_VALKEY_8_1)) break;
        struct kw_client_condition *side = inverted ? parser->filter->is_not : parser->filter->is;
        return parse_value(parser, &side[i], keyword);
    }
    return fail(parser, "syntax error");
}

bool kw_client_filter_parse_kill(struct kw_client_filter *filter, enum kw_generation generation,
                                 const struct kw_arg *argv, size_t argc, struct kw_str *error) {
    struct parser parser = {filter, generation, argv, argc, 0, error};
    while (parser.pos < argc) {
        if (!parse_condition(&parser)) return false;
    }
    return true;
}

/* Parses the list after ID, in the syntax of servers before Valkey 8.1. */
static bool parse_legacy_ids(struct parser *parser) {
    struct kw_client_condition *condition = &parser->filter->is[KW_BY_ID];
    condition->set = true;
    reserve_ids(condition, parser);
    for (; parser->pos < parser->argc; parser->pos++) {
        long long id;
        if (!kw_arg_int(&parser->argv[parser->pos], &id)) return fail(parser, "Invalid client ID");
        condition->ids[condition->id_count++] = (uint64_t)id;
    }
    sort_ids(condition);
    return true;
}

bool kw_client_filter_parse_list(struct kw_client_filter *filter, enum kw_generation generation,
                                 const struct kw_arg *argv, size_t argc, struct kw_str *error) {
    struct parser parser = {filter, generation, argv, argc, 1, error};
    if (argc == 0) return true;
    if (argc > 1 && generation >= KW_VALKEY_8_1)
        return kw_client_filter_parse_kill(filter, generation, argv, argc, error);
    if (argc > 1 && kw_arg_is(&argv[0], "id")) return parse_legacy_ids(&parser);
    if (argc != 2 || !kw_arg_is(&argv[0], "type")) return fail(&parser, "syntax error");
    return parse_value(&parser, &filter->is[KW_BY_TYPE], &keywords[KW_BY_TYPE]);
}

void kw_client_filter_addr(struct kw_client_filter *filter, const struct kw_arg *address) {
    filter->is[KW_BY_ADDR].set = true;
    copy_text(&filter->is[KW_BY_ADDR], address);
}

/* ---- Matching. */

/* Compares the client's address without its port, and without brackets for IPv6. */
static bool has_ip(const struct kw_session *session, const char *ip) {
    char address[KW_ADDRESS_TEXT_SIZE];
    kw_session_peer(session, address, sizeof(address));
    char *colon = strrchr(address, ':');
    if (colon) *colon = '\0';
    size_t len = strlen(address);
    if (address[0] != '[' || len < 2) return strcmp(address, ip) == 0;
    address[len - 1] = '\0';
    return strcmp(address + 1, ip) == 0;
}

/* Compares the CLIENT LIST field of the keyword's name. A client has the flags if it has each of them. */
static bool has_text(const struct kw_session *session, const struct keyword *keyword, const char *want) {
    char buffer[KW_ADDRESS_TEXT_SIZE];
    const char *text = kw_client_fields_text(session, keyword->name, buffer);
    return text && (keyword->value == FLAGS ? want[strspn(want, text)] == '\0' : strcmp(text, want) == 0);
}

static bool condition_matches(enum kw_client_attr attr, const struct kw_client_condition *want,
                              const struct kw_session *session) {
    uint32_t now_s = kw_worker_now_s(session->worker);
    switch (attr) {
    case KW_BY_ID:
        return want->id_count &&
               bsearch(&session->pipeline.id, want->sorted, want->id_count, sizeof(session->pipeline.id), compare_ids);
    case KW_BY_TYPE: return want->number == (session->subscribed ? PUBSUB : NORMAL);
    case KW_BY_MAXAGE: return now_s - session->created_s >= want->number;
    case KW_BY_IDLE: return now_s - session->last_s >= want->number;
    case KW_BY_DB: return want->number == session->pipeline.database;
    case KW_BY_CAPA: return want->text[0] == '\0' || session->capa_redirect;
    case KW_BY_IP: return has_ip(session, want->text);
    default: return has_text(session, &keywords[attr], want->text);
    }
}

bool kw_client_filter_match(const struct kw_client_filter *filter, const struct kw_session *session,
                            uint64_t caller_id) {
    if (filter->skip_me && session->pipeline.id == caller_id) return false;
    for (enum kw_client_attr attr = 0; attr < KW_CLIENT_ATTR_COUNT; attr++) {
        if (filter->is[attr].set && !condition_matches(attr, &filter->is[attr], session)) return false;
        if (filter->is_not[attr].set && condition_matches(attr, &filter->is_not[attr], session)) return false;
    }
    return true;
}

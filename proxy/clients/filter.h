/*
 * Filters for CLIENT LIST and CLIENT KILL. A client must match all conditions. The accepted syntax follows the Redis
 * nodes' version. Parsing is safe on any thread; matching must run on the session's thread.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/topology/topology.h"

struct kw_session;

enum kw_client_attr {
    KW_BY_ID,
    KW_BY_TYPE,
    KW_BY_USER,
    KW_BY_ADDR,
    KW_BY_LADDR,
    KW_BY_MAXAGE,
    KW_BY_NAME,
    KW_BY_IDLE,
    KW_BY_FLAGS,
    KW_BY_LIB_NAME,
    KW_BY_LIB_VER,
    KW_BY_DB,
    KW_BY_CAPA,
    KW_BY_IP,
    KW_CLIENT_ATTR_COUNT
};

struct kw_client_condition {
    bool set;
    char *text;       /* owned; NULL for numeric conditions */
    long long number; /* type, seconds, database */
    uint64_t *ids;    /* owned; in argument order */
    uint64_t *sorted; /* owned; the same IDs, sorted for binary search */
    size_t id_count;
};

struct kw_client_filter {
    struct kw_client_condition is[KW_CLIENT_ATTR_COUNT], is_not[KW_CLIENT_ATTR_COUNT];
    bool skip_me;
    const struct kw_users *users; /* borrowed while the filter is parsed */
};

void kw_client_filter_deinit(struct kw_client_filter *filter);

/* Parse the arguments of CLIENT LIST and of the filter form of CLIENT KILL. Return false after writing `error`. */
bool kw_client_filter_parse_list(struct kw_client_filter *filter, enum kw_generation generation,
                                 const struct kw_arg *argv, size_t argc, struct kw_str *error);
bool kw_client_filter_parse_kill(struct kw_client_filter *filter, enum kw_generation generation,
                                 const struct kw_arg *argv, size_t argc, struct kw_str *error);
/* Selects the client of CLIENT KILL ip:port. */
void kw_client_filter_addr(struct kw_client_filter *filter, const struct kw_arg *address);

/* Returns true if `session` matches. `caller_id` is the ID of the client that sent the command. */
bool kw_client_filter_match(const struct kw_client_filter *filter, const struct kw_session *session,
                            uint64_t caller_id);

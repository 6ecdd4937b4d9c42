/*
 * Selects clients for CLIENT LIST and CLIENT KILL. All conditions must be met. Their syntax is that of the nodes'
 * servers: Redis 7.0 has few of them, Valkey 9 most. Parsing runs on any thread, matching on the session's thread.
 */
#ifndef KW_PROXY_CLIENTS_FILTER_H
#define KW_PROXY_CLIENTS_FILTER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/topology/topology.h"

struct kw_session;

enum kw_client_subject {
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
    KW_CLIENT_SUBJECTS
};

struct kw_client_condition {
    bool set;
    char *text;       /* own; NULL for numbers */
    long long number; /* type, seconds, database */
    uint64_t *ids;    /* own; in the order of the command */
    uint64_t *sorted; /* own; the same ids, sorted for the search */
    size_t id_count;
};

struct kw_client_filter {
    struct kw_client_condition is[KW_CLIENT_SUBJECTS], is_not[KW_CLIENT_SUBJECTS];
    bool skip_me;
    const struct kw_users *users; /* borrowed while the filter is parsed */
};

void kw_client_filter_deinit(struct kw_client_filter *filter);

/*
 * Parse the words behind CLIENT LIST, and those behind CLIENT KILL in its newer form. False when `error` has been
 * written.
 */
bool kw_client_filter_list(struct kw_client_filter *filter, enum kw_generation servers, const struct kw_arg *words,
                           size_t count, struct kw_str *error);
bool kw_client_filter_kill(struct kw_client_filter *filter, enum kw_generation servers, const struct kw_arg *words,
                           size_t count, struct kw_str *error);
/* Selects the client of CLIENT KILL ip:port. */
void kw_client_filter_addr(struct kw_client_filter *filter, const struct kw_arg *address);

/* `me` is the id of the client that sent the command. */
bool kw_client_filter_match(const struct kw_client_filter *filter, const struct kw_session *session, uint64_t me);

#endif

/*
 * Formats the lines of CLIENT LIST and KEYWAY CLIENTS. A line of CLIENT LIST has the fields of the nodes' servers, in
 * their order (struct kw_server_profile). KEYWAY CLIENTS has its own fields. The session's worker thread.
 */
#ifndef KW_PROXY_CLIENTS_FIELDS_H
#define KW_PROXY_CLIENTS_FIELDS_H

#include <stddef.h>

#include "base/str.h"

struct kw_session;
struct kw_server_profile;

enum { KW_CLIENT_ADDR_MAX = 80, KW_CLIENT_FLAGS_MAX = 16, KW_CLIENT_FIELDS_MAX = 64 };

/* The fields of a line, determined once for many lines. May be copied. */
struct kw_client_fields {
    size_t count;
    struct kw_client_field {
        const char *text; /* "name=", or "name=0" for a field that this file does not know; not NUL-terminated */
        size_t len;
        unsigned id; /* selects the value; 0: `text` is complete */
    } list[KW_CLIENT_FIELDS_MAX];
};

/* Selects the servers' fields, or those of Redis 7.0 when `profile` is NULL or empty. `profile` is borrowed. */
void kw_client_fields_init(struct kw_client_fields *fields, const struct kw_server_profile *profile);
/* Selects the fields of KEYWAY CLIENTS. */
void kw_client_fields_init_own(struct kw_client_fields *fields);
/* Appends a line with its newline. */
void kw_client_fields_print(const struct kw_client_fields *fields, const struct kw_session *session,
                            struct kw_str *out);

/* The letters of the field `flags`; "N" when there are none. */
void kw_client_flags(const struct kw_session *session, char out[KW_CLIENT_FLAGS_MAX]);

#endif

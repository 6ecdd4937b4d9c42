/*
 * Formats the lines of CLIENT LIST and KEYWAY CLIENTS. CLIENT LIST uses the same fields and order as the Redis nodes
 * (struct kw_server_profile), while KEYWAY CLIENTS has its own. Call on the session's worker thread.
 */
#pragma once

#include "base/net/address.h"
#include "base/str.h"

struct kw_session;
struct kw_server_profile;

enum { KW_CLIENT_FIELDS_MAX = 64 };

/* A line format, parsed once and reused for each client. Safe to copy. */
struct kw_client_fields {
    size_t count;
    struct kw_client_field {
        const char *text; /* "name=", or "name=0" for an unknown field; not NUL-terminated */
        size_t len;
        unsigned id; /* selects the value; 0 if `text` already includes it */
    } list[KW_CLIENT_FIELDS_MAX];
};

/* Selects the Redis nodes' fields, or Redis 7.0's if `profile` is NULL or empty. `profile` is borrowed. */
void kw_client_fields_init(struct kw_client_fields *fields, const struct kw_server_profile *profile);
/* Selects the fields of KEYWAY CLIENTS. */
void kw_client_fields_init_keyway(struct kw_client_fields *fields);
/* Appends a line with its newline. */
void kw_client_fields_print(const struct kw_client_fields *fields, const struct kw_session *session,
                            struct kw_str *out);

/* Returns the value of a field that is not a number, or NULL if it is empty. The result may be in `buffer`. */
const char *kw_client_fields_text(const struct kw_session *session, const char *name,
                                  char buffer[KW_ADDRESS_TEXT_SIZE]);

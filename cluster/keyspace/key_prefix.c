/* Braces are left out, so a key has the same prefix whether or not a key family has added a hash tag. */
#include "cluster/keyspace/key_prefix.h"

#include <ctype.h>

#include "cluster/keyspace/namespace.h"

/* A digit in the first of several segments is part of a name, as in "v2:user:17". */
static size_t prefix_len(struct kw_arg name, unsigned depth) {
    size_t limit = name.len < KW_KEY_PREFIX_SIZE - 2 ? name.len : KW_KEY_PREFIX_SIZE - 2, len = 0;
    for (size_t i = 0; i < limit && depth > 0 && !(len > 0 && isdigit((unsigned char)name.data[i])); i++) {
        if (name.data[i] != ':') continue;
        len = i + 1;
        depth--;
    }
    if (len > 0) return len;
    while (len < limit && !isdigit((unsigned char)name.data[len])) len++;
    return len;
}

void kw_key_prefix(struct kw_arg stored, unsigned depth, char out[KW_KEY_PREFIX_SIZE]) {
    const struct kw_namespace *database = kw_namespace_get(kw_namespace_database_of(stored.data, stored.len));
    struct kw_arg name =
        database ? kw_namespace_client_name(database, stored, NULL) : kw_family_patterns_strip_learned(stored);
    size_t len = prefix_len(name, depth);
    for (const char *at = name.data; at < name.data + len; at++) {
        if (*at != '{' && *at != '}') *out++ = (char)(isgraph((unsigned char)*at) ? *at : '?');
    }
    if (len < name.len) *out++ = '*';
    *out = '\0';
}

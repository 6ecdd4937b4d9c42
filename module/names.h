/*
 * Translates a client's key name in a script's call to the stored one (cluster/keyspace/namespace.h). The proxy puts
 * KW.NAMES:RULE in front of the call's command, so the node keeps no state. A rule has one of these forms:
 *
 *   =PREFIX   Every name gets the prefix.
 *   *FAMILIES Names in a family get braces around their tag. No two families may match the same name.
 *   @         The families that the node stores apply (families.c). This file does not handle that form.
 *
 * base/key_patterns.h describes the encoding of the families. Accepts any bytes, and has no side effects.
 */
#ifndef KW_MODULE_NAMES_H
#define KW_MODULE_NAMES_H

#include "module/lib/text.h"

typedef enum {
    KW_NAME_UNCHANGED,
    KW_NAME_CHANGED,
    KW_NAME_COLLIDES, /* another key is stored under it */
} kw_name_result;

/* With KW_NAME_CHANGED, writes the stored name to `buffer`, which has room for both texts, and sets `*length`. */
kw_name_result kw_name_store(kw_text rule, kw_text name, char *buffer, size_t *length);

#endif

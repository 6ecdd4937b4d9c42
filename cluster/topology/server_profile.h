/*
 * The servers' HELLO reply and CLIENT LIST fields, which Keyway mimics for any server version. Discovery queries them
 * once per connection. The struct has a fixed size and is copied by value.
 */
#pragma once

#include "base/base.h"

struct redisReply;

enum { KW_PROFILE_MODULES_MAX = 2048, KW_PROFILE_FIELDS_MAX = 1024 };

struct kw_server_profile {
    /* From HELLO, such as "valkey" and "8.0.1". Empty until a server has replied. */
    char name[16];
    char version[32];
    char availability_zone[64];              /* "" if the server lacks this field */
    char modules[2][KW_PROFILE_MODULES_MAX]; /* module list encoded in RESP2 and RESP3; "" if empty */
    /* A CLIENT LIST line with all values 0 or empty: "id=0 addr= ... resp=0". */
    char client_fields[KW_PROFILE_FIELDS_MAX];
};

/* Parse a node's RESP2 reply to HELLO or CLIENT INFO. A missing or malformed reply changes nothing. */
void kw_server_profile_parse_hello(struct kw_server_profile *profile, const struct redisReply *reply);
void kw_server_profile_parse_client(struct kw_server_profile *profile, const struct redisReply *reply);

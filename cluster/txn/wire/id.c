/* Writes and parses the IDs of attempts. */
#include "cluster/txn/wire/id.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "cluster/slot.h"

enum { NO_TOKEN = 'N', TOKEN = 'T', PREFIX_TOKEN = 'P' }; /* the last is from 0.2.0 */

void kw_txn_id_format(char id[KW_TXN_ID_SIZE], const struct kw_txn_id_fields *fields, const char *name,
                      unsigned attempt) {
    char length[24] = "";
    long long length_ms = fields->deadline_ms - fields->start_ms;
    if (length_ms != KW_TXN_DEADLINE_MS) snprintf(length, sizeof(length), "+%lld", length_ms);

    int token = fields->has_token ? TOKEN : NO_TOKEN;
    int len = snprintf(id, KW_TXN_ID_SIZE, "%lld-%u-%c-%s.%u%s", fields->deadline_ms, fields->home_slot, token, name,
                       attempt, length);
    KW_ASSERT(len < KW_TXN_ID_SIZE);
}

struct kw_txn_id_fields kw_txn_id_parse(struct kw_arg text) {
    static const struct kw_txn_id_fields malformed;
    char id[KW_TXN_ID_SIZE], *rest;
    if (text.len >= sizeof(id)) return malformed;
    snprintf(id, sizeof(id), "%.*s", (int)text.len, text.data);

    long long deadline_ms = strtoll(id, &rest, 10);
    if (rest == id || *rest != '-') return malformed;
    long slot = strtol(rest + 1, &rest, 10);
    if (slot < 0 || slot >= KW_SLOT_COUNT || *rest != '-') return malformed;

    char token = rest[1];
    const char *plus = strchr(rest, '+');
    long long length_ms = plus ? (uint16_t)strtoul(plus + 1, NULL, 10) : KW_TXN_DEADLINE_MS;
    return (struct kw_txn_id_fields){
        .start_ms = deadline_ms > length_ms ? deadline_ms - length_ms : 0,
        .deadline_ms = deadline_ms,
        .home_slot = (uint16_t)slot,
        .has_token = token == TOKEN || token == PREFIX_TOKEN,
        .is_valid = true,
    };
}

/*
 * The ID of one attempt of a transaction. Each lock holds it, so it has all that a recovery needs to find the record:
 *
 *   DEADLINE-HOME_SLOT-TOKEN-NAME.ATTEMPT[+LENGTH]
 *
 * The nodes parse it too (module/txn/node/stored_keys.h). Thread-safe.
 */
#pragma once

#include <stdint.h>

#include "base/arg.h"
#include "cluster/slot.h"

/*
 * A transaction waits for an undeclared key while it holds locks, so two such transactions could deadlock. Only the one
 * that has locked this name may do that. A 0.2.0 proxy appends a key prefix, and the nodes ignore that.
 */
#define KW_TXN_TOKEN      "keyway:{@@@@}token:"
#define KW_TXN_TOKEN_SLOT kw_slot_of_key(KW_TXN_TOKEN, sizeof(KW_TXN_TOKEN) - 1)

enum {
    KW_TXN_NAME_SIZE = 40, /* bytes, with the terminator */
    KW_TXN_ID_SIZE = 80,
    KW_TXN_MAX_LENGTH_MS = UINT16_MAX, /* from the start in an ID until its deadline */
    KW_TXN_DEADLINE_MS = 500,          /* from the start of an attempt until a recovery may abort it */
};

struct kw_txn_id_fields {
    long long start_ms, deadline_ms; /* of the attempt, on the home node's wall clock */
    uint16_t home_slot;
    bool has_token;
    bool is_valid;
};

/* Writes the ID of an attempt of the transaction `name`. */
void kw_txn_id_format(char id[KW_TXN_ID_SIZE], const struct kw_txn_id_fields *fields, const char *name,
                      unsigned attempt);

/* Returns the fields of an ID, which are all zero if it is malformed. */
struct kw_txn_id_fields kw_txn_id_parse(struct kw_arg text);

/*
 * What a node knows about its unconfirmed writes, as a pure state machine. base/seal_wire.h has the messages, and
 * docs/internals/durability.md the design.
 *
 * A batch announces the scopes that it may write. They are dirty from then on. Its seal gives them a number, and they
 * are clean again once that number is confirmed. A number is confirmed when:
 *
 *   - every member of the lease has reported it, on the cluster bus or to a proxy that then passes it on;
 *   - the metadata leader has covered the only member, with a later stamp of the lease's clock; or
 *   - no failover can promote a replica, because there is no member or no lease.
 *
 * While a message is on its way to its subscribers (delivery.h), no number above a limit is confirmed. The receipts
 * then list the node itself as one more member, which has reported that limit.
 *
 * Guarantee: a read that a seal reports as clean has seen no announced write that an automatic failover can lose.
 *
 * No clock, I/O or allocation. A rule of all zeros needs kw_seal_rule_start_epoch() before any other call.
 */
#pragma once

#include "base/seal_wire.h"

enum {
    KW_SEAL_RULE_SLOTS = KW_SCOPE_SLOT_MASK + 1,
    KW_SEAL_RULE_KEY_CELLS = 16384,
    KW_SEAL_RULE_CLOCK_SHIFT = 20,    /* a number is at least the lease's clock, shifted by this */
    KW_SEAL_RULE_REPORT_TTL_MS = 5000 /* a silent replica that is not a member is listed for this long */
};

struct kw_seal_scopes {
    const char *bytes; /* borrowed; KW_SCOPE_SIZE for each */
    size_t count;
};

/* The node's state at the time of a call. */
struct kw_seal_node {
    enum kw_seal_role role;
    uint64_t now_ms;     /* on the lease's clock; not before any stamp that the leader has read */
    uint64_t covered_ms; /* the leader has covered everything that ran before this stamp; or 0 */
    uint64_t limit,
        self; /* see above; a limit of 0 means none. It never goes below a number that was taken without it. */
    unsigned member_count;
    uint64_t members[KW_RECEIPT_REPLICAS_MAX];
};

/* The argument of KW.ENDMARK. */
struct kw_seal {
    uint64_t mark, worker, epoch, known;
    bool is_forced;
    struct kw_seal_scopes reads;
};

/* The writes of all scopes that share this cell. */
struct kw_seal_cell {
    uint64_t number; /* of the last closed batch */
    uint64_t open;   /* how often open batches name it */
};

struct kw_seal_report {
    uint64_t node, number, at_ms;
};

struct kw_seal_rule {
    uint64_t epoch;
    uint64_t last;      /* numbers keep rising across epochs, so the cells are never cleared */
    uint64_t confirmed; /* at most `last` */
    bool is_following;  /* the node is a replica whose data is that of its primary */

    struct kw_seal_report reports[KW_RECEIPT_REPLICAS_MAX];
    unsigned report_count;

    struct kw_seal_cell any, whole_node;
    struct {
        struct kw_seal_cell any_key, whole;
    } slots[KW_SEAL_RULE_SLOTS];
    struct kw_seal_cell keys[KW_SEAL_RULE_KEY_CELLS];
};

/* What a seal needs. */
struct kw_seal_verdict {
    bool has_receipt; /* otherwise, the reply is OK and nothing is replicated */
    uint64_t number, read_number;
};

/* ---- Parsing. The results borrow from the input. */

/* Returns false if the text is not a seal. */
bool kw_seal_rule_parse_seal(const char *text, size_t len, struct kw_seal *seal);
/* The writes after a damaged opening still run, so it yields the link 0 and the scope of the whole node. */
struct kw_seal_scopes kw_seal_rule_parse_opening(const char *text, size_t len, uint64_t *link);

/* ---- Events */

/* Call it when the node starts, is promoted or loads data. Its members may lack anything, so everything is dirty. */
void kw_seal_rule_start_epoch(struct kw_seal_rule *rule, uint64_t epoch, uint64_t now_ms);
/* Call it when a replica has loaded or continued its primary's data, which leaves it no writes of its own. */
void kw_seal_rule_follow(struct kw_seal_rule *rule);
/* Notes that a replica has applied the seals up to `number`. */
void kw_seal_rule_on_report(struct kw_seal_rule *rule, const struct kw_seal_node *node, uint64_t replica,
                            uint64_t epoch, uint64_t number);
/* Notes that a proxy has seen all members confirm `number`. */
void kw_seal_rule_adopt(struct kw_seal_rule *rule, uint64_t epoch, uint64_t number);

/* ---- Batches */

void kw_seal_rule_open(struct kw_seal_rule *rule, struct kw_seal_scopes writes);
/* Takes the scopes of kw_seal_rule_open(), once all of that batch's writes have run. Also call it without a seal. */
void kw_seal_rule_close(struct kw_seal_rule *rule, struct kw_seal_scopes writes, uint64_t now_ms);
/*
 * Decides on a seal, after its batch was closed. `has_written` is true if it had one. Sets a bit in `dirty`, which must
 * have kw_seal_rule_bits_size() bytes, for each dirty read. The caller replicates a seal that has a receipt, if it can.
 */
struct kw_seal_verdict kw_seal_rule_seal(struct kw_seal_rule *rule, const struct kw_seal_node *node,
                                         const struct kw_seal *seal, bool has_written, uint8_t *dirty);

static inline size_t kw_seal_rule_bits_size(const struct kw_seal *seal) {
    return (seal->reads.count + 7) / 8;
}

enum { KW_SEAL_RULE_RECEIPT_MAX = (KW_RECEIPT_FIELDS + KW_RECEIPT_REPLICAS_MAX * KW_COPY_FIELDS) * sizeof(uint64_t) };

/* Writes a receipt without its bits, and returns its length, which is at most KW_SEAL_RULE_RECEIPT_MAX. */
size_t kw_seal_rule_print_receipt(const struct kw_seal_rule *rule, const struct kw_seal_node *node,
                                  struct kw_seal_verdict verdict, char *receipt);

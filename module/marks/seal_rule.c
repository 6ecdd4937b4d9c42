/* The dirty table, and the rules that confirm a number. tests/unit/module/test_seal_rule.c simulates them. */
#include "module/marks/seal_rule.h"

static const uint64_t STILL_OPEN = UINT64_MAX; /* stands for the number of a batch that has none yet */

static uint64_t higher(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static uint64_t lower(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

/* The numbers follow the lease's clock, so a stamp that the leader has read orders them against its own offset. */
static uint64_t take_number(struct kw_seal_rule *rule, uint64_t now_ms) {
    rule->last = higher(rule->last + 1, now_ms << KW_SEAL_RULE_CLOCK_SHIFT);
    return rule->last;
}

/* ---- Parsing */

static bool parse_scopes(const char *text, size_t len, size_t fields, struct kw_seal_scopes *scopes) {
    size_t header = fields * sizeof(uint64_t);
    if (len < header || (len - header) % KW_SCOPE_SIZE != 0) return false;
    *scopes = (struct kw_seal_scopes){text + header, (len - header) / KW_SCOPE_SIZE};
    return true;
}

bool kw_seal_rule_parse_seal(const char *text, size_t len, struct kw_seal *seal) {
    if (!parse_scopes(text, len, KW_SEAL_FIELDS, &seal->reads)) return false;
    seal->mark = kw_seal_wire_get(text, KW_SEAL_MARK);
    seal->worker = kw_seal_wire_get(text, KW_SEAL_WORKER);
    seal->epoch = kw_seal_wire_get(text, KW_SEAL_EPOCH);
    seal->known = kw_seal_wire_get(text, KW_SEAL_KNOWN);
    seal->is_forced = kw_seal_wire_get(text, KW_SEAL_FORCED) != 0;
    return seal->mark <= INT64_MAX;
}

struct kw_seal_scopes kw_seal_rule_parse_opening(const char *text, size_t len, uint64_t *link) {
    static const char whole_node[KW_SCOPE_SIZE] = {0, KW_SCOPE_NODE >> 8};
    struct kw_seal_scopes scopes;
    bool is_valid = parse_scopes(text, len, KW_OPENING_FIELDS, &scopes);
    *link = is_valid ? kw_seal_wire_get(text, KW_OPENING_LINK) : 0;
    return is_valid ? scopes : (struct kw_seal_scopes){whole_node, 1};
}

/* ---- The dirty table */

/* A scope with an unknown bit counts as the whole node. */
static bool is_node_scope(uint32_t scope) {
    return (uint16_t)scope > KW_SCOPE_SLOT_MASK;
}

static bool is_key_scope(uint32_t scope) {
    return scope >> KW_SCOPE_KEY_SHIFT != 0;
}

static size_t key_cell_of(uint32_t scope) {
    return ((scope >> KW_SCOPE_KEY_SHIFT) ^ scope) % KW_SEAL_RULE_KEY_CELLS;
}

/* Opens the cell if `number` is STILL_OPEN, and closes it otherwise. */
static void update_cell(struct kw_seal_cell *cell, uint64_t number) {
    if (number == STILL_OPEN) {
        cell->open++;
    } else {
        cell->open--;
        cell->number = number;
    }
}

static void update_scopes(struct kw_seal_rule *rule, struct kw_seal_scopes writes, uint64_t number) {
    if (writes.count > 0) update_cell(&rule->any, number);
    for (size_t i = 0; i < writes.count; i++) {
        uint32_t scope = kw_seal_wire_scope_at(writes.bytes, i), slot = scope & KW_SCOPE_SLOT_MASK;
        if (is_node_scope(scope)) {
            update_cell(&rule->whole_node, number);
        } else if (is_key_scope(scope)) {
            update_cell(&rule->slots[slot].any_key, number);
            update_cell(&rule->keys[key_cell_of(scope)], number);
        } else {
            update_cell(&rule->slots[slot].whole, number);
        }
    }
}

void kw_seal_rule_open(struct kw_seal_rule *rule, struct kw_seal_scopes writes) {
    update_scopes(rule, writes, STILL_OPEN);
}

void kw_seal_rule_close(struct kw_seal_rule *rule, struct kw_seal_scopes writes, uint64_t now_ms) {
    update_scopes(rule, writes, take_number(rule, now_ms));
}

static uint64_t number_of(const struct kw_seal_cell *cell) {
    return cell->open > 0 ? STILL_OPEN : cell->number;
}

/* Returns the number after whose confirmation a read of this scope is safe. */
static uint64_t needed_number(const struct kw_seal_rule *rule, uint32_t scope) {
    if (is_node_scope(scope)) return number_of(&rule->any);

    uint32_t slot = scope & KW_SCOPE_SLOT_MASK;
    uint64_t keys = number_of(&rule->slots[slot].any_key);
    /* A write of this key has set both cells, so the lower one is late enough. That makes false alarms rare. */
    if (is_key_scope(scope) && keys > rule->confirmed) keys = lower(keys, number_of(&rule->keys[key_cell_of(scope)]));
    return higher(keys, higher(number_of(&rule->slots[slot].whole), number_of(&rule->whole_node)));
}

void kw_seal_rule_start_epoch(struct kw_seal_rule *rule, uint64_t epoch, uint64_t now_ms) {
    rule->epoch = epoch;
    rule->confirmed = 0;
    rule->is_following = false;
    rule->report_count = 0;
    rule->whole_node.number = take_number(rule, now_ms);
    rule->any.number = rule->whole_node.number;
}

void kw_seal_rule_follow(struct kw_seal_rule *rule) {
    rule->is_following = true;
}

/* ---- Confirmation */

static bool is_member(const struct kw_seal_node *node, uint64_t replica) {
    for (unsigned i = 0; i < node->member_count; i++) {
        if (node->members[i] == replica) return true;
    }
    return false;
}

/* Returns the index of the replica's report, or the number of reports. */
static unsigned find_report(const struct kw_seal_rule *rule, uint64_t replica) {
    unsigned at = 0;
    while (at < rule->report_count && rule->reports[at].node != replica) at++;
    return at;
}

static uint64_t reported_number(const struct kw_seal_rule *rule, uint64_t replica) {
    unsigned at = find_report(rule, replica);
    return at < rule->report_count ? rule->reports[at].number : 0;
}

/* Returns the index of the oldest report that is not a member's, or the number of reports. */
static unsigned find_dispensable_report(const struct kw_seal_rule *rule, const struct kw_seal_node *node) {
    unsigned oldest = rule->report_count;
    for (unsigned i = 0; i < rule->report_count; i++) {
        if (is_member(node, rule->reports[i].node)) continue;
        if (oldest == rule->report_count || rule->reports[i].at_ms < rule->reports[oldest].at_ms) oldest = i;
    }
    return oldest;
}

void kw_seal_rule_on_report(struct kw_seal_rule *rule, const struct kw_seal_node *node, uint64_t replica,
                            uint64_t epoch, uint64_t number) {
    if (epoch != rule->epoch || number > rule->last) return;

    unsigned at = find_report(rule, replica);
    if (at == KW_RECEIPT_REPLICAS_MAX) at = find_dispensable_report(rule, node);
    if (at == KW_RECEIPT_REPLICAS_MAX) return;
    if (at == rule->report_count) rule->report_count++;
    rule->reports[at] = (struct kw_seal_report){replica, number, node->now_ms};
}

void kw_seal_rule_adopt(struct kw_seal_rule *rule, uint64_t epoch, uint64_t number) {
    if (epoch == rule->epoch && number <= rule->last) rule->confirmed = higher(rule->confirmed, number);
}

/* Returns true if no failover can promote a replica. One that joins later must first copy all that the node has now. */
static bool needs_no_replica(const struct kw_seal_node *node) {
    return node->role == KW_SEAL_UNLEASED || (node->role == KW_SEAL_LEASED && node->member_count == 0);
}

static uint64_t within_limit(const struct kw_seal_node *node, uint64_t number) {
    return node->limit ? lower(number, node->limit) : number;
}

static void raise_confirmed(struct kw_seal_rule *rule, const struct kw_seal_node *node) {
    if (needs_no_replica(node)) rule->confirmed = within_limit(node, rule->last);
    if (node->role != KW_SEAL_LEASED || rule->confirmed == rule->last) return;

    uint64_t reported = rule->last;
    for (unsigned i = 0; i < node->member_count; i++)
        reported = lower(reported, reported_number(rule, node->members[i]));
    uint64_t covered = node->covered_ms ? (node->covered_ms << KW_SEAL_RULE_CLOCK_SHIFT) - 1 : 0;
    rule->confirmed = higher(rule->confirmed, within_limit(node, higher(reported, lower(covered, rule->last))));
}

/* ---- Seals */

/* Sets the bits of the reads that need more than `safe`, and returns the highest number that one needs, or 0. */
static uint64_t check_reads(const struct kw_seal_rule *rule, struct kw_seal_scopes reads, uint64_t safe,
                            uint8_t *dirty) {
    uint64_t highest = 0;
    if (number_of(&rule->any) <= safe) return highest;

    for (size_t i = 0; i < reads.count; i++) {
        uint64_t needed = needed_number(rule, kw_seal_wire_scope_at(reads.bytes, i));
        if (needed <= safe) continue;
        dirty[i / 8] |= (uint8_t)(1U << i % 8);
        highest = higher(highest, needed);
    }
    return highest;
}

struct kw_seal_verdict kw_seal_rule_seal(struct kw_seal_rule *rule, const struct kw_seal_node *node,
                                         const struct kw_seal *seal, bool has_written, uint8_t *dirty) {
    raise_confirmed(rule, node);
    memset(dirty, 0, kw_seal_rule_bits_size(seal));

    /* What the sender knows holds for its own reads, also if the node does not adopt it. */
    uint64_t known = seal->epoch == rule->epoch && seal->known <= rule->last ? seal->known : 0;
    bool is_all_clean = rule->is_following || (needs_no_replica(node) && !node->limit);
    uint64_t needed = is_all_clean ? 0 : check_reads(rule, seal->reads, higher(rule->confirmed, known), dirty);
    if (!has_written && !seal->is_forced && needed == 0) return (struct kw_seal_verdict){0};

    /* The writes of an open batch that a read has seen are ahead of this seal in the replication stream. */
    uint64_t number = take_number(rule, node->now_ms);
    if (needs_no_replica(node)) rule->confirmed = within_limit(node, number);
    return (struct kw_seal_verdict){.has_receipt = true, .number = number, .read_number = lower(needed, number)};
}

static void print_copy(char *receipt, unsigned index, uint64_t replica, uint64_t number) {
    size_t first = KW_RECEIPT_FIELDS + (size_t)index * KW_COPY_FIELDS;
    kw_seal_wire_put(receipt, first + KW_COPY_NODE, replica);
    kw_seal_wire_put(receipt, first + KW_COPY_NUMBER, number);
}

size_t kw_seal_rule_print_receipt(const struct kw_seal_rule *rule, const struct kw_seal_node *node,
                                  struct kw_seal_verdict verdict, char *receipt) {
    unsigned count = 0;
    for (; count < node->member_count; count++)
        print_copy(receipt, count, node->members[count], reported_number(rule, node->members[count]));
    if (node->limit) print_copy(receipt, count++, node->self, node->limit);
    unsigned member_count = count;
    for (unsigned i = 0; i < rule->report_count && count < KW_RECEIPT_REPLICAS_MAX; i++) {
        const struct kw_seal_report *report = &rule->reports[i];
        bool is_recent = node->now_ms - report->at_ms < KW_SEAL_RULE_REPORT_TTL_MS;
        if (is_recent && !is_member(node, report->node)) print_copy(receipt, count++, report->node, report->number);
    }

    kw_seal_wire_put(receipt, KW_RECEIPT_EPOCH, rule->epoch);
    kw_seal_wire_put(receipt, KW_RECEIPT_NUMBER, verdict.number);
    kw_seal_wire_put(receipt, KW_RECEIPT_READ_NUMBER, verdict.read_number);
    kw_seal_wire_put(receipt, KW_RECEIPT_CONFIRMED, rule->confirmed);
    kw_seal_wire_put(receipt, KW_RECEIPT_ROLE, node->role);
    kw_seal_wire_put(receipt, KW_RECEIPT_MEMBERS, member_count);
    kw_seal_wire_put(receipt, KW_RECEIPT_REPLICAS, count);
    return (KW_RECEIPT_FIELDS + (size_t)count * KW_COPY_FIELDS) * sizeof(uint64_t);
}

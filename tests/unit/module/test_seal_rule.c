/*
 * Runs the primary's rule of seals in a simulated shard, with open batches, lagging members, changes of the set,
 * covers, fences and new epochs. The model knows where each write is in the replication stream, and how far each
 * replica has come. A failure prints its seed.
 */
#include <inttypes.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include <cmocka.h>

#include "module/marks/seal_rule.h"

enum { SEEDS = 1500, STEPS = 300, LINKS = 3, REPLICAS = 3, SLOTS = 3, KEYS_PER_SLOT = 3, SCOPES_MAX = 3 };
enum { KEYS = SLOTS * KEYS_PER_SLOT, STREAM_MAX = STEPS + 2 };

struct scopes {
    char bytes[SCOPES_MAX * KW_SCOPE_SIZE];
    size_t count;
};

struct replica {
    size_t position; /* it has the stream before this */
    size_t owed;     /* no failover promotes it before it has reached this position */
    bool is_member;
};

static struct kw_seal_rule rule;
static struct {
    uint64_t seed, random, now_ms, covered_ms;
    enum kw_seal_role role;
    size_t length;                /* of the stream, which starts with the data of earlier epochs */
    uint64_t numbers[STREAM_MAX]; /* of the seal at each position, or 0 */
    size_t written[KEYS];         /* the length of the stream after the last write of each key */
    struct replica replicas[REPLICAS];
    struct scopes batches[LINKS]; /* empty unless the batch is open */
    struct {
        uint64_t epoch, stamp_ms;
        size_t length;
    } probe;                     /* what the leader has last read */
    uint64_t known_epoch, known; /* what a proxy has seen confirmed */
    size_t safe;                 /* no failover loses the stream before this position */
    uint64_t limit;              /* see struct kw_seal_node */
    size_t delivered;            /* the length of the stream when that was set */
} sim;
static size_t clean_reads, dirty_reads;

static unsigned below(unsigned limit) {
    sim.random = sim.random * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(sim.random >> 33) % limit;
}

static void check(bool holds, const char *what) {
    if (holds) return;
    print_error("Seed %" PRIu64 " has a violation: %s\n", sim.seed, what);
    fail();
}

/* ---- Scopes */

static uint32_t scope_of_key(unsigned key) {
    return (key + 1) * 1000 << KW_SCOPE_KEY_SHIFT | key / KEYS_PER_SLOT;
}

static bool contains(uint32_t scope, unsigned key) {
    return scope == KW_SCOPE_NODE || scope == key / KEYS_PER_SLOT || scope == scope_of_key(key);
}

static struct scopes random_scopes(void) {
    struct scopes scopes = {.count = 1 + below(SCOPES_MAX)};
    for (size_t i = 0; i < scopes.count; i++) {
        uint32_t scope = scope_of_key(below(KEYS));
        if (below(5) == 0) scope = below(4) ? below(SLOTS) : KW_SCOPE_NODE;
        scope = htole32(scope);
        memcpy(scopes.bytes + i * KW_SCOPE_SIZE, &scope, sizeof(scope));
    }
    return scopes;
}

static struct kw_seal_scopes view_of(const struct scopes *scopes) {
    return (struct kw_seal_scopes){scopes->bytes, scopes->count};
}

/* ---- The model */

static struct kw_seal_node describe_node(void) {
    struct kw_seal_node node = {.role = sim.role, .now_ms = sim.now_ms, .covered_ms = sim.covered_ms};
    node.limit = sim.limit;
    for (unsigned i = 0; i < REPLICAS; i++) {
        if (sim.replicas[i].is_member) node.members[node.member_count++] = i + 1;
    }
    return node;
}

/* A fenced primary may have been replaced by a replica that it no longer lists. */
static void update_safe(void) {
    size_t safe = sim.role == KW_SEAL_FENCED ? 0 : sim.length;
    for (const struct replica *at = sim.replicas; at < sim.replicas + REPLICAS; at++) {
        size_t reached = at->position > at->owed ? at->position : at->owed;
        if (at->is_member && reached < safe) safe = reached;
    }
    if (sim.limit && sim.delivered < safe) safe = sim.delivered;
    if (safe > sim.safe) sim.safe = safe;
}

static uint64_t last_number_before(size_t position) {
    while (position > 0 && !sim.numbers[position - 1]) position--;
    return position > 0 ? sim.numbers[position - 1] : 0;
}

/* Returns the length of the stream after the first seal that has at least this number. */
static size_t end_of_seal(uint64_t number) {
    size_t position = 0;
    while (sim.numbers[position] < number) position++;
    return position + 1;
}

static size_t last_write_in(uint32_t scope) {
    size_t last = 0;
    for (unsigned key = 0; key < KEYS; key++) {
        if (contains(scope, key) && sim.written[key] > last) last = sim.written[key];
    }
    return last;
}

static void start_epoch(void) {
    kw_seal_rule_start_epoch(&rule, rule.epoch + 1, sim.now_ms);
    memset(sim.numbers, 0, sizeof(sim.numbers));
    sim.length = 1;
    sim.safe = 0;
    sim.limit = 0;
    for (unsigned key = 0; key < KEYS; key++) sim.written[key] = 1;
    for (unsigned i = 0; i < REPLICAS; i++) sim.replicas[i] = (struct replica){.is_member = below(2)};
}

/* ---- Steps */

static bool close_batch(struct scopes *batch) {
    if (batch->count == 0) return false;
    kw_seal_rule_close(&rule, view_of(batch), sim.now_ms);
    batch->count = 0;
    return true;
}

static void write_key(struct scopes *batch) {
    if (batch->count == 0) {
        *batch = random_scopes();
        kw_seal_rule_open(&rule, view_of(batch));
        return;
    }
    uint32_t scope = kw_seal_wire_scope_at(batch->bytes, below((unsigned)batch->count));
    unsigned key = below(KEYS);
    while (!contains(scope, key)) key = (key + 1) % KEYS;
    sim.written[key] = ++sim.length;
}

static void end_batch(struct scopes *batch) {
    const struct scopes reads = random_scopes();
    const struct kw_seal seal = {.epoch = sim.known_epoch, .known = sim.known, .reads = view_of(&reads)};
    const struct kw_seal_node node = describe_node();
    bool has_written = close_batch(batch);
    uint8_t dirty;
    if (below(2)) kw_seal_rule_adopt(&rule, seal.epoch, seal.known);
    struct kw_seal_verdict verdict = kw_seal_rule_seal(&rule, &node, &seal, has_written, &dirty);
    check(verdict.has_receipt == (has_written || dirty), "a receipt is missing or needless");
    if (verdict.has_receipt) sim.numbers[sim.length++] = verdict.number;
    update_safe();

    for (size_t i = 0; i < reads.count; i++) {
        size_t seen = last_write_in(kw_seal_wire_scope_at(reads.bytes, i));
        if (dirty >> i & 1) {
            check(verdict.read_number <= verdict.number, "a read needs a seal that does not exist");
            check(seen <= end_of_seal(verdict.read_number), "a dirty read waits for too early a seal");
            dirty_reads++;
        } else {
            check(seen <= sim.safe, "a clean read has seen a write that can be lost");
            clean_reads++;
        }
    }
    for (size_t position = sim.safe + 1; position < sim.length; position++)
        check(!sim.numbers[position] || sim.numbers[position] > rule.confirmed, "a confirmed seal can be lost");
}

/* A report can also be a late one from the previous epoch. */
static void report(unsigned replica) {
    const struct kw_seal_node node = describe_node();
    if (below(10) == 0)
        kw_seal_rule_on_report(&rule, &node, replica + 1, rule.epoch - 1, rule.last);
    else
        kw_seal_rule_on_report(&rule, &node, replica + 1, rule.epoch,
                               last_number_before(sim.replicas[replica].position));
}

/* A replica that joins must first reach what the primary has at that time. */
static void change_set(struct replica *replica) {
    replica->is_member = !replica->is_member && sim.role != KW_SEAL_UNLEASED;
    replica->owed = sim.length;
}

static void cover(void) {
    if (sim.role != KW_SEAL_LEASED || describe_node().member_count != 1 || sim.probe.epoch != rule.epoch) return;
    for (struct replica *at = sim.replicas; at < sim.replicas + REPLICAS; at++) {
        if (sim.probe.length > at->owed) at->owed = sim.probe.length;
    }
    sim.covered_ms = sim.probe.stamp_ms;
}

static void change_role(void) {
    static const enum kw_seal_role roles[] = {KW_SEAL_LEASED, KW_SEAL_LEASED, KW_SEAL_FENCED, KW_SEAL_UNLEASED};
    if (below(2)) start_epoch();
    sim.role = roles[below(KW_ARRAY_LEN(roles))];
    for (unsigned i = 0; i < REPLICAS; i++) sim.replicas[i].is_member &= sim.role != KW_SEAL_UNLEASED;
}

/* Publishes a message, or delivers some or all of those on their way. What follows one is unsafe until then. */
static void move_messages(void) {
    sim.limit = sim.limit && below(2) ? 0 : rule.last;
    sim.delivered = sim.length;
}

static void take_step(void) {
    struct scopes *batch = &sim.batches[below(LINKS)];
    unsigned index = below(REPLICAS);
    struct replica *replica = &sim.replicas[index];
    switch (below(21)) {
    case 20: move_messages(); break;
    case 0: sim.now_ms += below(3); break;
    case 1: (void)close_batch(batch); break;
    case 2: change_set(replica); break;
    case 3: cover(); break;
    case 4:
        sim.probe.epoch = rule.epoch;
        sim.probe.stamp_ms = sim.now_ms;
        sim.probe.length = sim.length;
        break;
    case 5:
        sim.known_epoch = below(4) ? rule.epoch : rule.epoch - 1;
        sim.known = sim.known_epoch == rule.epoch ? last_number_before(sim.safe) : rule.last;
        break;
    case 6:
        if (below(4) == 0) change_role();
        break;
    case 7:
    case 8: report(index); break;
    case 9:
    case 10: replica->position += below((unsigned)(sim.length - replica->position) + 1); break;
    default: below(2) ? write_key(batch) : end_batch(batch);
    }
    update_safe();
}

/* Once the batches have ended and the members have reported a later seal, nothing is dirty. */
static void check_progress(void) {
    sim.role = KW_SEAL_LEASED;
    sim.limit = 0;
    for (unsigned i = 0; i < LINKS; i++) (void)close_batch(&sim.batches[i]);
    const struct kw_seal_node node = describe_node();
    const struct scopes reads = random_scopes();
    uint8_t dirty;
    uint64_t number = kw_seal_rule_seal(&rule, &node, &(struct kw_seal){.is_forced = true}, false, &dirty).number;
    for (unsigned i = 0; i < node.member_count; i++)
        kw_seal_rule_on_report(&rule, &node, node.members[i], rule.epoch, number);
    const struct kw_seal seal = {.reads = view_of(&reads)};
    check(!kw_seal_rule_seal(&rule, &node, &seal, false, &dirty).has_receipt, "a read stays dirty");
}

static void test_no_confirmed_write_can_be_lost(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        memset(&rule, 0, sizeof(rule));
        memset(&sim, 0, sizeof(sim));
        sim.seed = sim.random = seed;
        sim.now_ms = 1000;
        start_epoch();
        for (int step = 0; step < STEPS; step++) take_step();
        check_progress();
    }
    assert_true(clean_reads > SEEDS * 10 && dirty_reads > SEEDS * 10);
}

static void test_a_receipt_lists_the_members_first(void **state KW_UNUSED) {
    struct kw_seal_node node = {.role = KW_SEAL_LEASED, .now_ms = 1000, .member_count = 2, .members = {1, 2}};
    char receipt[KW_SEAL_RULE_RECEIPT_MAX];
    memset(&rule, 0, sizeof(rule));
    kw_seal_rule_start_epoch(&rule, 1, node.now_ms);
    for (uint64_t replica = 2; replica < 100; replica++, node.now_ms++)
        kw_seal_rule_on_report(&rule, &node, replica, 1, replica);

    assert_int_equal(kw_seal_rule_print_receipt(&rule, &node, (struct kw_seal_verdict){0}, receipt), sizeof(receipt));
    const uint64_t members[] = {1, 0, 2, 2};
    for (size_t i = 0; i < KW_ARRAY_LEN(members); i++)
        assert_int_equal(kw_seal_wire_get(receipt, KW_RECEIPT_FIELDS + i), members[i]);

    node.now_ms += KW_SEAL_RULE_REPORT_TTL_MS;
    (void)kw_seal_rule_print_receipt(&rule, &node, (struct kw_seal_verdict){0}, receipt);
    assert_int_equal(kw_seal_wire_get(receipt, KW_RECEIPT_REPLICAS), node.member_count);
}

static void test_a_damaged_opening_stands_for_the_whole_node(void **state KW_UNUSED) {
    uint64_t link = 1;
    struct kw_seal_scopes scopes = kw_seal_rule_parse_opening("123456789", 9, &link);
    assert_int_equal(link, 0);
    assert_int_equal(scopes.count, 1);
    assert_int_equal(kw_seal_wire_scope_at(scopes.bytes, 0), KW_SCOPE_NODE);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_no_confirmed_write_can_be_lost),
        cmocka_unit_test(test_a_receipt_lists_the_members_first),
        cmocka_unit_test(test_a_damaged_opening_stands_for_the_whole_node),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

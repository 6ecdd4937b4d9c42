/*
 * Failover from end to end under a fake clock: thousands of little clusters, each with faults at the moments that
 * matter, and a judge. failover_plan/sim.h has the world. The seed of a world that went wrong is printed, and its
 * story:
 *
 *   test_failover_plan SEED [RULE]     tells one world; with RULE left out (see `rules` below)
 *   test_failover_plan FIRST-LAST      only whether they are right
 *
 * Each safety rule of the plan is also left out in turn, by what the plan is shown: then worlds must go wrong.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/warning.h"
#include "raft/failover/maintenance.h"
#include "tests/unit/cluster/failover_plan/sim_events.h"

enum { SEEDS = 2000, MUTANT_SEEDS = 20000, HEAL_MS = 45000, RECORDS_MAX = 6, SNAG_SEEDS = 300, SNAG_MS = 25000 };

struct sim sim;

/* ---- what the product calls */

uint64_t __wrap_kw_clock_ms(void);
uint64_t __wrap_kw_clock_ms(void) {
    return sim.now_ms;
}

/* calloc of jemalloc gives large pieces back to the system to have them emptied, which takes most of the time here. */
void *__wrap_kw_calloc(size_t count, size_t size);
void *__wrap_kw_calloc(size_t count, size_t size) {
    return memset(kw_malloc(count * size + 1), 0, count * size);
}

void *__wrap_kw_calloc_try(size_t count, size_t size);
void *__wrap_kw_calloc_try(size_t count, size_t size) {
    return __wrap_kw_calloc(count, size);
}

void __wrap_kw_log(enum kw_log_level level, const char *format, ...);
void __wrap_kw_log(enum kw_log_level level, const char *format, ...) {
    char line[512];
    va_list args;
    if (!sim.told) return;
    va_start(args, format);
    vsnprintf(line, sizeof(line), format, args);
    va_end(args);
    sim_trace("    %d %s", (int)level, line);
}

void __wrap_kw_trouble_lasts(const char *subject, uint64_t grace_ms, const char *text, ...);
void __wrap_kw_trouble_lasts(const char *subject, uint64_t grace_ms, const char *text, ...) {
    static char line[512];
    char before[sizeof(line)];
    va_list args;
    if (!sim.told) return;
    memcpy(before, line, sizeof(line));
    va_start(args, text);
    vsnprintf(line, sizeof(line), text, args);
    va_end(args);
    if (strcmp(line, before) != 0) sim_trace("    %s (%llu): %s", subject, (unsigned long long)grace_ms, line);
}

uint64_t __wrap_kw_trouble_end(const char *subject);
uint64_t __wrap_kw_trouble_end(const char *subject) {
    (void)subject;
    return 0;
}

/* The simulated nodes have no settings to maintain. */
void __wrap_kw_tender_tick(struct kw_tender *tender);
void __wrap_kw_tender_tick(struct kw_tender *tender) {
    (void)tender;
}

void __wrap_kw_lost_begin(void *lost, const void *from, const void *to, const void *last);
void __wrap_kw_lost_begin(void *lost, const void *from, const void *to, const void *last) {
    (void)lost, (void)from, (void)to, (void)last;
}

/* ---- the rules, and how to leave one out */

/* The plan's picture of the world, to be changed. */
struct picture {
    struct kw_failover_world world;
    struct kw_failover_node nodes[NODES_MAX];
    struct kw_node_info infos[NODES_MAX];
};

static struct kw_failover_node *node_in(struct picture *picture, const char *id) {
    for (unsigned i = 0; i < picture->world.count; i++) {
        if (strcmp(picture->nodes[i].id, id) == 0) return &picture->nodes[i];
    }
    return NULL;
}

static void no_fence(struct picture *picture) {
    picture->world.progress.fenced_ms = picture->world.progress.since_ms;
}

/* Another replica is chosen while the first is only silent. */
static void silent_is_gone(struct picture *picture) {
    struct kw_failover_node *to = picture->world.op ? node_in(picture, picture->world.op->to) : NULL;
    if (to && to->health == KW_HEALTH_SILENT) to->health = KW_HEALTH_GONE;
}

static void no_offsets(struct picture *picture) {
    for (unsigned i = 0; i < picture->world.count; i++) picture->infos[i].offset = 0;
}

/* RESUME before the old primary knows of the new one. */
static void early_resume(struct picture *picture) {
    struct kw_failover_node *from = picture->world.op ? node_in(picture, picture->world.op->from) : NULL;
    if (!from || !from->info || !picture->world.progress.primary) return;
    picture->infos[from - picture->nodes].role[0] = 's';
    from->info_ms = picture->world.now_ms + 1;
}

static void no_bump(struct picture *picture) {
    picture->world.highest_epoch = 0;
}

static void not_together(struct picture *picture) {
    for (unsigned i = 0; i < picture->world.count; i++) picture->nodes[i].health_ms = 1;
}

/* `soon`: a little before a seed that went wrong without the rule, when this was written. It only saves time. */
static const struct rule {
    const char *name;
    void (*leave_out)(struct picture *picture);
    unsigned soon;
} rules[] = {
    {"fence", no_fence, 1},     {"one-replica", silent_is_gone, 1},
    {"offsets", no_offsets, 1}, {"resume-late", early_resume, 1},
    {"bump", no_bump, 2800},    {"together", not_together, 1},
};

static const struct rule *left_out;

void __real_kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_world *world);
void __wrap_kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_world *world);
void __wrap_kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_world *world) {
    static struct picture picture;
    picture.world = *world;
    picture.world.durable = sim.durable;
    if (!left_out) {
        __real_kw_failover_plan(next, &picture.world);
        return;
    }
    picture.world.nodes = picture.nodes;
    for (unsigned i = 0; i < world->count; i++) {
        picture.nodes[i] = world->nodes[i];
        if (!world->nodes[i].info) continue;
        picture.infos[i] = *world->nodes[i].info;
        picture.nodes[i].info = &picture.infos[i];
    }
    left_out->leave_out(&picture);
    __real_kw_failover_plan(next, &picture.world);
}

/* ---- the judge */

static bool up(int node) {
    return sim.processes[NODE(node)].state == RUNS;
}

static void on_freeze(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    node_freeze(nth);
}

static event_fn on_thaw;

void judge_takeover(int nth) {
    const struct node *node = &sim.nodes[nth];
    int from = node_of(sim.op.from);
    bool named = sim.op_version && sim.op.step == KW_FAILOVER_PROMOTE && node_of(sim.op.to) == nth;
    if (!named) sim_wrong("a replica is promoted that the committed operation does not name");
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        const struct node *other = &sim.nodes[i];
        if (i == nth || i == from || other->shard != node->shard || sim.processes[NODE(i)].state == DEAD) continue;
        if (other->primary && other->promoted) sim_wrong("two living replicas of a shard are promoted");
        if (sim.op.reason == KW_FAILOVER_DEAD && sim.calm && node_fit(i) && sim.now_ms - other->up_ms > 1000 && up(i) &&
            sim.items[other->head].offset > sim.items[node->head].offset + 1) {
            sim_wrong("another replica had got further");
        }
    }
    if (sim.snag == SNAG_PROMOTED) {
        sim.snag = NO_SNAG;
        sim_post(NOBODY, 0, on_freeze, nth, 0, 0);
    }
    if (!sim.aimed) return;
    sim.aimed = false;
    sim.faults++;
    sim_post(NOBODY, 0, on_freeze, nth, 0, 0);
    sim_post(NOBODY, 1100 + sim_pick(3000), on_thaw, nth, 0, 0);
}

void judge_ack(const struct item *item) {
    const struct promotion *last = &sim.promotions[sim.nodes[item->node].shard];
    if (last->nth == 0 || last->reason == KW_FAILOVER_FORCED) return;
    /* One that was started anew, and frozen before it could hear of the other, is the exception. */
    bool anew = last->reason == KW_FAILOVER_DEAD && sim.processes[NODE(item->node)].run > 1;
    if (last->node != item->node && last->nth < item->nth && !anew) {
        sim_wrong("an old primary's acknowledgement reaches a client");
    }
    int nth = (int)(item - sim.items);
    if (last->reason == KW_FAILOVER_PLANNED && last->nth > item->nth && !item_in(nth, last->head)) {
        sim_wrong("a write is acknowledged that the planned failover has lost");
    }
}

/* Primaries that fell silent at one moment: it is likelier that the observers are cut off. */
static void judge_together(void) {
    uint64_t when = sim.nodes[node_of(sim.op.from)].stopped_ms;
    unsigned down = 0;
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        const struct node *node = &sim.nodes[sim.primary[shard]];
        bool frozen = sim.processes[NODE(sim.primary[shard])].state == FROZEN;
        down += frozen && node->stopped_ms <= when + 5 && node->stopped_ms + 5 >= when;
    }
    if (down > 1 && down * 3 > sim.shards) sim_wrong("more than a third of the shards fell silent at once");
}

void judge_record(void) {
    if (!sim.op_version) return;
    if (sim.steps > RECORDS_MAX) sim_wrong("an operation has too many records");
    if (sim.begun > 4 + 6 * sim.faults) sim_wrong("operations begin again and again");
    if (sim.snag == SNAG_CHOSEN && sim.op.step == KW_FAILOVER_PROMOTE) {
        sim.snag = NO_SNAG;
        sim_post(NOBODY, 0, on_freeze, node_of(sim.op.to), 0, 0);
    }
    if (sim.op.reason == KW_FAILOVER_SILENT && sim.steps == 1) judge_together();
}

/* The next failover of the shard comes before all have heard of this one. */
static void on_again(int node, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    node_kill(node);
}

void judge_map(void) {
    unsigned width = KW_SLOT_COUNT / sim.shards;
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        int index = sim.map->owner[shard * width];
        int node = node_of(sim.map->nodes[index].id);
        uint64_t epoch = sim.epochs[shard];
        sim.epochs[shard] = sim.map->nodes[index].config_epoch;
        if (node == sim.primary[shard]) continue;
        if (sim.calm && sim.shards > 1 && sim.map->nodes[index].config_epoch <= epoch) {
            sim_wrong("a new primary has no higher epoch than the one before");
        }
        sim_trace("  = map: node %d is the primary of shard %u, epoch %llu", node, shard,
                  (unsigned long long)sim.map->nodes[index].config_epoch);
        sim.primary[shard] = node;
        if (sim.slow_news && sim.faults_left && !sim.planned_only && sim_pick(3) == 0)
            sim_post(NOBODY, 2 + sim_pick(60), on_again, node, 0, 0);
        for (int i = 0; i < (int)sim.nodes_count; i++) {
            if (sim.nodes[i].shard == (int)shard && i != node) sim.nodes[i].promoted = false;
        }
    }
}

/* Why the shard is not as it should be; NULL: it is. */
static const char *shard_fault(int shard) {
    int owner = NOBODY;
    bool fit = false;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        const struct node *node = &sim.nodes[i];
        if (node->shard != shard || !up(i)) continue;
        if (node->paused_ms > sim.now_ms) return "a node is still paused";
        if (node->primary && owner != NOBODY) return "a shard has two primaries";
        if (node->primary) owner = i;
        fit = fit || node_fit(i);
    }
    if (owner == NOBODY) return fit ? "a shard with a usable replica has no primary" : NULL;
    int index = kw_map_find(sim.map, sim.nodes[sim.primary[shard]].id);
    if (!up(sim.primary[shard]) && sim.map->nodes[index].config_epoch > sim.nodes[owner].epoch) {
        return NULL; /* only the dead one has the newest writes: people decide */
    }
    if (sim.primary[shard] != owner) return "the map names another primary than the nodes";
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (up(i) && sim.nodes[i].owner[shard] != owner) return "the nodes do not agree about a primary";
    }
    return NULL;
}

static const char *fault(void) {
    if (!service_quiet()) return "there is no leader";
    if (sim.op_version) return "an operation is left";
    for (int shard = 0; shard < (int)sim.shards; shard++) {
        const char *wrong = shard_fault(shard);
        if (wrong) return wrong;
    }
    return NULL;
}

/* Nothing but the metadata service had faults: then nothing at all may be lost. */
static void judge_losses(void) {
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        int at = sim.nodes[sim.primary[shard]].head;
        for (; at >= 0; at = sim.items[at].before) sim.items[at].acked = false;
    }
    for (int i = 0; i < sim.item_count; i++) {
        if (!sim.items[i].acked) continue;
        sim_wrong("an acknowledged write is lost, though no Redis node had a fault");
        return;
    }
}

/* ---- faults */

/* Mostly one that the operation is about. */
static int victim(void) {
    int from = sim.op_version ? node_of(sim.op.from) : NOBODY, to = sim.op_version ? node_of(sim.op.to) : NOBODY;
    unsigned which = sim_pick(4);
    if (which == 0 && from != NOBODY) return from;
    if (which < 3 && to != NOBODY) return to;
    return which == 3 ? (int)sim_pick(sim.nodes_count) : sim.primary[sim_pick(sim.shards)];
}

static unsigned while_ms(void) {
    static const unsigned most[] = {60, 1500, 6000};
    return 1 + sim_pick(most[sim_pick(3)]);
}

static void on_thaw(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    node_thaw(nth);
}

static void on_restart(int nth, int with_data, uint64_t b KW_UNUSED) {
    if (!sim.healed) node_restart(nth, with_data);
}

static void on_meta_thaw(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    meta_thaw(nth);
}

static void on_meta_restart(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    meta_restart(nth);
}

static void on_sight(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    meta_blind(nth, false);
}

static void kill_node(void) {
    int nth = victim();
    node_kill(nth);
    if (sim_pick(2)) sim_post(NOBODY, while_ms(), on_restart, nth, sim_pick(4) != 0, 0);
}

static void freeze_node(void) {
    int nth = victim();
    node_freeze(nth);
    if (sim_pick(4)) sim_post(NOBODY, while_ms(), on_thaw, nth, 0, 0);
}

static void freeze_many(void) {
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        int nth = sim.primary[shard];
        node_freeze(nth);
        sim_post(NOBODY, 1500 + sim_pick(2000), on_thaw, nth, 0, 0);
    }
}

/* The others stay: a majority must work. */
static int one_meta(void) {
    for (int i = 0; i < METAS; i++) {
        if (sim.processes[META(i)].state != RUNS) return NOBODY;
    }
    return sim_pick(3) && sim.leader != NOBODY ? sim.leader : (int)sim_pick(METAS);
}

static void kill_meta(void) {
    int nth = one_meta();
    if (nth == NOBODY) return;
    meta_kill(nth);
    sim_post(NOBODY, while_ms(), on_meta_restart, nth, 0, 0);
}

static void freeze_meta(void) {
    int nth = one_meta();
    if (nth == NOBODY) return;
    meta_freeze(nth);
    sim_post(NOBODY, while_ms(), on_meta_thaw, nth, 0, 0);
}

static void blind_meta(void) {
    int nth = one_meta();
    if (nth == NOBODY) return;
    sim.calm = false;
    meta_blind(nth, true);
    sim_post(NOBODY, while_ms(), on_sight, nth, 0, 0);
}

static void ask(bool force) {
    int from = sim.primary[sim_pick(sim.shards)], to = NOBODY;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (i != from && sim.nodes[i].shard == sim.nodes[from].shard && sim_pick(3) == 0) to = i;
    }
    leader_asked(from, to, force);
}

static void ask_planned(void) {
    ask(false);
}

static void ask_forced(void) {
    ask(true);
}

/* Those of the service come first: there are worlds with nothing else. */
static void (*const faults[])(void) = {
    ask_planned, ask_planned, kill_meta,   freeze_meta, blind_meta,  leader_moves, kill_node,   kill_node,
    kill_node,   kill_node,   freeze_node, freeze_node, freeze_node, ask_forced,   freeze_many,
};
enum { SERVICE_FAULTS = 6 };

static void inject(int a KW_UNUSED, int b KW_UNUSED, uint64_t c KW_UNUSED) {
    if (!sim.faults_left) return;
    sim.faults_left--;
    sim.faults++;
    faults[sim_pick(sim.planned_only ? SERVICE_FAULTS : KW_ARRAY_LEN(faults))]();
}

void sim_moment(void) {
    if (sim.faults_left && sim_pick(6) == 0) sim_post(NOBODY, sim_pick(3), inject, 0, 0, 0);
}

/* From now on all works, but for nodes that stay dead: one primary at most. */
static void heal(void) {
    bool spared = false;
    sim_trace("* no more faults");
    sim.faults_left = sim.loss = sim.late = 0;
    sim.healed = true;
    for (int i = 0; i < METAS; i++) {
        meta_thaw(i);
        meta_restart(i);
        meta_blind(i, false);
    }
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        bool primary = sim.primary[sim.nodes[i].shard] == i;
        node_thaw(i);
        if (up(i) || (sim_pick(2) && !(primary && spared))) {
            spared = spared || (primary && !up(i));
        } else {
            node_restart(i, true);
        }
    }
}

/* ---- worlds */

static void world_new(uint64_t seed, const struct rule *without, bool told) {
    memset(&sim, 0, offsetof(struct sim, items));
    sim.seed = seed;
    sim.random = (seed + 1) * UINT64_C(0x9e3779b97f4a7c15);
    sim.now_ms = 10000;
    sim.told = told;
    left_out = without;
}

static void world_begin(void) {
    sim.writes = true;
    nodes_begin();
    service_begin();
    clients_begin();
    sim_run(1200);
}

static const char *world_end(void) {
    service_end();
    sim_forget();
    return sim.wrong;
}

static const char *live(uint64_t seed, const struct rule *without, bool told) {
    world_new(seed, without, told);
    sim.shards = 1 + sim_pick(SHARDS_MAX);
    sim.planned_only = sim_pick(4) == 0;
    sim.calm = sim_pick(3) == 0;
    sim.slow_news = sim_pick(4) == 0;
    sim.aimed = !sim.planned_only && sim_pick(5) == 0;
    if (!sim.calm) {
        sim.loss = sim_pick(40);
        sim.late = sim_pick(30);
    }
    world_begin();
    sim.faults_left = 1 + sim_pick(5);
    for (unsigned i = 1 + sim_pick(2); i > 0; i--) sim_post(NOBODY, sim_pick(1500), inject, 0, 0, 0);
    sim_run(3000 + sim_pick(5000));
    heal();
    const char *left = "";
    for (unsigned ms = 0, good = 0; good < 10 && !sim.wrong && ms < HEAL_MS; ms += 100) {
        sim_run(100);
        left = fault();
        good = left ? 0 : good + 1;
        sim.writes = good < 5;
    }
    if (left && !sim.wrong) sim_wrong(left);
    if (sim.planned_only && !sim.wrong) judge_losses();
    return world_end();
}

/*
 * A primary dies, and the replica that is chosen freezes for good: before it could be promoted, or right after. Another
 * one takes over where there is one, and other shards are helped too.
 */
static const char *live_with_a_snag(uint64_t seed, bool told) {
    world_new(seed, NULL, told);
    sim.shards = SHARDS_MAX;
    sim.calm = true;
    sim.snag = sim_pick(2) ? SNAG_CHOSEN : SNAG_PROMOTED;
    world_begin();
    node_kill(sim.primary[0]);
    sim.faults = 2;
    sim_run(SNAG_MS);
    if (sim.snag) sim_wrong("nobody is chosen");
    const char *left = shard_fault(0);
    if (left) sim_wrong(left);
    int other = sim.primary[1];
    node_kill(other);
    sim_run(1500);
    if (sim.primary[1] == other) sim_wrong("another shard has to wait");
    return world_end();
}

static void no_quorum(struct picture *picture) {
    picture->world.durable = 0;
}

/* A replica of the dead primary keeps running, freezes for a while, or restarts without its data. */
static bool disturb_replica(int nth) {
    unsigned fate = sim_pick(6);
    if (fate == 0) {
        node_kill(nth);
        sim_post(NOBODY, while_ms(), on_restart, nth, false, 0);
    } else if (fate < 3) {
        node_freeze(nth);
        sim_post(NOBODY, while_ms(), on_thaw, nth, 0, 0);
    }
    return fate == 0;
}

/* A primary dies while its replicas lag by different amounts. No confirmed write may be lost. */
static const char *live_with_durable_writes(uint64_t seed, const struct rule *without) {
    world_new(seed, without, false);
    sim.shards = 1 + sim_pick(SHARDS_MAX);
    sim.durable = 1 + sim_pick(2);
    world_begin();
    int primary = sim.primary[0];
    unsigned emptied = 0;
    for (int i = 0; i < (int)sim.nodes_count; i++) sim.nodes[i].lag_ms = sim_pick(300);
    sim_run(400);
    node_kill(primary);
    sim.faults = 4;
    int confirmed = node_confirmed(primary, sim.durable);
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (i != primary && sim.nodes[i].shard == 0) emptied += disturb_replica(i);
    }
    sim_run(SNAG_MS);
    if (sim.primary[0] == primary) {
        if (!emptied) sim_wrong("no replica is promoted although all of them are witnesses");
    } else if (!item_in(confirmed, sim.nodes[sim.primary[0]].head)) {
        sim_wrong("a durable write is lost");
    }
    return world_end();
}

static void durable_writes_need_the_quorum(void **state) {
    (void)state;
    static const struct rule quorum = {"quorum", no_quorum, 1};
    bool needed = false;
    for (uint64_t seed = 1; seed <= SNAG_SEEDS; seed++) {
        const char *wrong = live_with_durable_writes(seed, NULL);
        if (wrong) fail_msg("seed %llu: %s", (unsigned long long)seed, wrong);
        needed = needed || live_with_durable_writes(seed, &quorum);
    }
    assert_true(needed);
}

static void no_world_goes_wrong(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        const char *wrong = live(seed, NULL, false);
        if (!wrong) continue;
        live(seed, NULL, true);
        fail_msg("seed %llu: %s", (unsigned long long)seed, wrong);
    }
}

static void a_silent_choice_blocks_nobody(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= SNAG_SEEDS; seed++) {
        const char *wrong = live_with_a_snag(seed, false);
        if (!wrong) continue;
        live_with_a_snag(seed, true);
        fail_msg("seed %llu: %s", (unsigned long long)seed, wrong);
    }
}

static void each_rule_is_needed(void **state) {
    (void)state;
    for (size_t i = 0; i < KW_ARRAY_LEN(rules); i++) {
        uint64_t seed = rules[i].soon, last = seed + MUTANT_SEEDS;
        while (seed < last && !live(seed, &rules[i], false)) seed++;
        if (seed == last) fail_msg("without the rule '%s' nothing goes wrong", rules[i].name);
    }
}

static void known_worlds_stay_right(void **state) {
    (void)state;
    static const uint64_t seeds[] = {9679, 9771, 22761, 28406, 39570};
    for (size_t i = 0; i < KW_ARRAY_LEN(seeds); i++) {
        const char *wrong = live(seeds[i], NULL, false);
        if (wrong) fail_msg("seed %llu: %s", (unsigned long long)seeds[i], wrong);
    }
}

/* The leader does not reach the Redis nodes any more: another one leads, and replaces a dead primary. */
static void a_blind_leader_gives_way(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= SNAG_SEEDS; seed++) {
        world_new(seed, NULL, false);
        sim.shards = SHARDS_MAX;
        world_begin();
        int leader = sim.leader, primary = sim.primary[0];
        meta_blind(leader, true);
        sim.faults = 2;
        sim_run(sim_pick(6000));
        node_kill(primary);
        sim_run(6000);
        bool helped = sim.primary[0] != primary && sim.leader != leader;
        const char *wrong = world_end();
        if (wrong || !helped) fail_msg("seed %llu: %s", (unsigned long long)seed, wrong ? wrong : "not replaced");
    }
}

static int tell(const char *which, const char *without) {
    char *end;
    uint64_t first = strtoull(which, &end, 10), last = *end == '-' ? strtoull(end + 1, NULL, 10) : first;
    const struct rule *rule = NULL;
    unsigned wrongs = 0;
    for (size_t i = 0; without && i < KW_ARRAY_LEN(rules); i++) {
        if (strcmp(rules[i].name, without) == 0) rule = &rules[i];
    }
    for (uint64_t seed = first; seed <= last; seed++) {
        const char *wrong = live(seed, rule, first == last);
        if (wrong) printf("seed %llu: %s\n", (unsigned long long)seed, wrong);
        wrongs += wrong != NULL;
    }
    printf("%u of %llu worlds went wrong\n", wrongs, (unsigned long long)last - first + 1);
    return wrongs > 0;
}

int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(no_world_goes_wrong),           cmocka_unit_test(known_worlds_stay_right),
        cmocka_unit_test(a_silent_choice_blocks_nobody), cmocka_unit_test(a_blind_leader_gives_way),
        cmocka_unit_test(each_rule_is_needed),           cmocka_unit_test(durable_writes_need_the_quorum),
    };
    if (argc > 1) return tell(argv[1], argc > 2 ? argv[2] : NULL);
    return cmocka_run_group_tests(tests, NULL, NULL);
}

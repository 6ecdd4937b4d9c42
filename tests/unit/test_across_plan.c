/*
 * Money moves between keys of three small shards, under a fake clock, while messages are lost or late and coordinators
 * die at any moment. Whoever meets an old lock resolves it. At the end the sum is what it was, every transfer that was
 * confirmed has happened once, none that was refused has, and nothing is locked.
 *
 *   test_across_plan SEED    tells what happens in that world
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
#include "base/base.h"
#include "cluster/slot.h"
#include "lua/across/plan.h"

enum { KEYS = 7, SHARDS = 3, CLIENTS = 6, RECORDS = 6000, MESSAGES = 400, SEEDS = 3000, START = 100 };
enum { TIME_US = 15 * 1000 * 1000, QUIET_US = 12 * 1000 * 1000, STEP_US = 100 };

struct cell {
    int value;
    unsigned touched;
    bool locked;
    char id[KW_ACROSS_ID + 1];
    char lock[KW_ACROSS_ID + 40];
};

struct record {
    char id[KW_ACROSS_ID + 1];
    bool aborted, committed;
    unsigned count;
    int key[KEYS], value[KEYS];
    char reply[40];
};

/* A call on its way, with all that the node will see of it. */
struct message {
    bool used, lost, answer_lost, reads;
    struct kw_across *plan; /* NULL: the coordinator has died */
    unsigned client;
    struct kw_across_call call;
    enum kw_across_phase phase;
    uint64_t due_us;
    char id[KW_ACROSS_ID + 1];
    uint16_t home_slot;
    long long deadline_ms;
    unsigned count;
    struct {
        int key, value;
        bool foreign, mine;
        char what;
    } keys[KEYS];
};

struct client {
    struct kw_across *plan;
    int sure, maybe, reads;
    bool heard;
    unsigned watched[KEYS]; /* when the keys were touched last */
};

static struct world {
    uint64_t random, now_us;
    struct cell cells[KEYS];
    struct record records[RECORDS];
    unsigned record_count;
    struct message messages[MESSAGES];
    struct client clients[CLIENTS], helpers[CLIENTS];
    unsigned names, torn;
    bool quiet, told;
} world;

static const char *const names[KEYS] = {"ac", "ae", "ak", "am", "ar", "as", "av"}; /* on shards 1 2 3 1 2 3 2 */

static unsigned pick(unsigned below) {
    world.random ^= world.random << 13;
    world.random ^= world.random >> 7;
    world.random ^= world.random << 17;
    return (unsigned)(world.random % below);
}

static unsigned shard(void *ctx KW_UNUSED, unsigned slot) {
    return slot % SHARDS + 1;
}
static const struct kw_across_map map = {shard, NULL};

static struct kw_across_now now(void) {
    return (struct kw_across_now){world.now_us, (long long)(world.now_us / 1000)};
}

static int key_of(const struct kw_arg *name) {
    for (int i = 0; i < KEYS; i++) {
        if (strlen(names[i]) == name->len && memcmp(names[i], name->data, name->len) == 0) return i;
    }
    fail();
    return -1;
}

static struct record *record_of(const char *id, bool make) {
    for (unsigned i = 0; i < world.record_count; i++) {
        if (strcmp(world.records[i].id, id) == 0) return &world.records[i];
    }
    if (!make) return NULL;
    assert_true(world.record_count < RECORDS);
    struct record *record = &world.records[world.record_count++];
    memset(record, 0, sizeof(*record));
    snprintf(record->id, sizeof(record->id), "%s", id);
    return record;
}

/* ---- the nodes: what the scripts do */

static struct kw_arg number(char *room, int value) {
    return (struct kw_arg){room, (size_t)sprintf(room, "%d", value)};
}

static void begin_values(struct kw_across_answer *answer) {
    answer->said = KW_SAID_OK;
    answer->items = kw_calloc(KEYS, sizeof(*answer->items));
    answer->text = kw_calloc(KEYS, 16);
}

static void add_value(struct kw_across_answer *answer, int value) {
    answer->items[answer->item_count].value = number(answer->text + 16 * answer->item_count, value);
    answer->item_count++;
}

static void do_lock(const struct message *m, struct kw_across_answer *answer) {
    for (unsigned i = 0; i < m->count; i++) {
        struct cell *cell = &world.cells[m->keys[i].key];
        if (!m->keys[i].mine || !cell->locked) continue;
        answer->said = KW_SAID_BUSY;
        answer->key = (struct kw_arg){names[m->keys[i].key], strlen(names[m->keys[i].key])};
        answer->lock = (struct kw_arg){cell->lock, strlen(cell->lock)};
        return;
    }
    begin_values(answer);
    for (unsigned i = 0; i < m->count; i++) {
        struct cell *cell = &world.cells[m->keys[i].key];
        if (!m->keys[i].mine) continue;
        cell->locked = true;
        cell->touched++;
        snprintf(cell->id, sizeof(cell->id), "%s", m->id);
        snprintf(cell->lock, sizeof(cell->lock), "%s %u %lld 1", m->id, m->home_slot, m->deadline_ms);
        add_value(answer, cell->value);
    }
}

static struct client *client_of(const struct message *m) {
    return m->client < CLIENTS ? &world.clients[m->client] : &world.helpers[m->client - CLIENTS];
}

static void do_peek(const struct message *m, struct kw_across_answer *answer) {
    if (!m->plan) return;
    begin_values(answer);
    for (unsigned i = 0; i < m->count; i++) {
        struct cell *cell = &world.cells[m->keys[i].key];
        if (!m->keys[i].mine) continue;
        if (cell->locked) answer->said = KW_SAID_MOVED;
        client_of(m)->watched[m->keys[i].key] = cell->touched;
        add_value(answer, cell->value);
    }
}

static void do_check(const struct message *m, struct kw_across_answer *answer) {
    if (!m->plan) return;
    answer->said = KW_SAID_OK;
    for (unsigned i = 0; i < m->count; i++) {
        int key = m->keys[i].key;
        if (m->keys[i].mine && client_of(m)->watched[key] != world.cells[key].touched) answer->said = KW_SAID_BUSY;
    }
}

/* The sum of all. */
static void do_read(const struct message *m, struct kw_across_answer *answer) {
    int sum = 0;
    answer->said = KW_SAID_READ;
    answer->items = kw_calloc(KEYS, sizeof(*answer->items));
    answer->text = kw_calloc(1, 16);
    for (unsigned i = 0; i < m->count; i++) {
        if (m->keys[i].foreign) answer->items[answer->item_count++].what = '=';
        sum += m->keys[i].foreign ? m->keys[i].value : world.cells[m->keys[i].key].value;
    }
    answer->reply = (struct kw_arg){answer->text, (size_t)sprintf(answer->text, ":%d\r\n", sum)};
}

static void do_work(const struct message *m, struct kw_across_answer *answer) {
    struct record *record = record_of(m->id, false);
    unsigned foreign = 0;
    for (unsigned i = 0; i < m->count; i++) foreign += m->keys[i].foreign;
    if (foreign && (now().wall_ms > m->deadline_ms || (record && record->aborted))) {
        answer->said = KW_SAID_LATE;
        answer->clock_ms = now().wall_ms;
        return;
    }
    for (unsigned i = 0; i < m->count; i++) {
        const struct cell *cell = &world.cells[m->keys[i].key];
        if (m->keys[i].foreign || !cell->locked) continue;
        answer->said = KW_SAID_BUSY;
        answer->key = (struct kw_arg){names[m->keys[i].key], strlen(names[m->keys[i].key])};
        answer->lock = (struct kw_arg){cell->lock, strlen(cell->lock)};
        return;
    }
    if (m->reads) {
        do_read(m, answer);
        return;
    }
    /* The last key counts; the first pays one to each other. */
    answer->said = KW_SAID_OK;
    answer->items = kw_calloc(KEYS, sizeof(*answer->items));
    answer->text = kw_calloc(KEYS + 3, 16);
    record = record_of(m->id, true);
    for (unsigned i = 0; i < m->count; i++) {
        int key = m->keys[i].key, by = i == 0 ? -(int)(m->count - 2) : 1;
        int value = (m->keys[i].foreign ? m->keys[i].value : world.cells[key].value) + by;
        if (key == KEYS - 1) sprintf(record->reply, ":%d\r\n", value);
        if (!m->keys[i].foreign) {
            world.cells[key].value = value;
            world.cells[key].touched++;
            continue;
        }
        record->key[record->count] = key;
        record->value[record->count++] = value;
        struct kw_across_item *item = &answer->items[answer->item_count];
        item->what = '+';
        item->value = number(answer->text + 16 * answer->item_count++, value);
    }
    record->committed = foreign > 0;
    char *reply = answer->text + 16 * KEYS;
    strcpy(reply, record->reply);
    answer->reply = (struct kw_arg){reply, strlen(reply)};
}

static void do_resolve(const struct message *m, struct kw_across_answer *answer) {
    struct record *record = record_of(m->id, true);
    if (!record->committed) {
        record->aborted = true;
        answer->said = KW_SAID_ABORT;
        return;
    }
    answer->said = KW_SAID_COMMIT;
    answer->items = kw_calloc(KEYS, sizeof(*answer->items));
    answer->text = kw_calloc(KEYS + 3, 16);
    for (unsigned i = 0; i < record->count; i++) {
        const char *name = names[record->key[i]];
        struct kw_across_item *item = &answer->items[answer->item_count];
        *item = (struct kw_across_item){.key = {name, strlen(name)}, .what = '+'};
        item->value = number(answer->text + 16 * answer->item_count++, record->value[i]);
    }
    char *reply = answer->text + 16 * KEYS;
    strcpy(reply, record->reply);
    answer->reply = (struct kw_arg){reply, strlen(reply)};
}

static void do_unlock(const struct message *m, struct kw_across_answer *answer) {
    answer->said = KW_SAID_OK;
    for (unsigned i = 0; i < m->count; i++) {
        struct cell *cell = &world.cells[m->keys[i].key];
        if (!m->keys[i].mine || !cell->locked || strcmp(cell->id, m->id) != 0) continue;
        if (m->phase == KW_ACROSS_UNLOCKING && m->keys[i].what == '+') cell->value = m->keys[i].value;
        cell->locked = false;
        cell->touched++;
    }
}

static void do_forget(const struct message *m, struct kw_across_answer *answer) {
    struct record *record = record_of(m->id, false);
    answer->said = KW_SAID_OK;
    if (record) record->committed = false;
}

static void run(const struct message *m, struct kw_across_answer *answer) {
    static void (*const steps[])(const struct message *, struct kw_across_answer *) = {
        [KW_ACROSS_LOCK] = do_lock,     [KW_ACROSS_WORK] = do_work,     [KW_ACROSS_RESOLVE] = do_resolve,
        [KW_ACROSS_UNLOCK] = do_unlock, [KW_ACROSS_FORGET] = do_forget, [KW_ACROSS_PEEK] = do_peek,
        [KW_ACROSS_CHECK] = do_check,
    };
    if (world.told) printf("%8llu %s step %d\n", (unsigned long long)world.now_us, m->id, (int)m->call.step);
    steps[m->call.step](m, answer);
}

/* ---- the coordinators */

static void send(struct kw_across *plan, unsigned client, const struct kw_across_call *call) {
    struct message *m = world.messages;
    while (m < world.messages + MESSAGES && m->used) m++;
    assert_true(m < world.messages + MESSAGES);
    *m = (struct message){.used = true, .plan = plan, .client = client, .call = *call, .phase = plan->phase};
    m->lost = !world.quiet && pick(60) == 0;
    m->answer_lost = !world.quiet && pick(60) == 0;
    m->due_us = world.now_us + 50 + pick(300) + (!world.quiet && pick(200) == 0 ? pick(3000000) : 0);
    snprintf(m->id, sizeof(m->id), "%s", plan->id);
    m->reads = plan->reads;
    m->home_slot = plan->home_slot;
    m->deadline_ms = plan->deadline_ms;
    for (size_t i = 0; i < plan->key_count; i++) {
        const struct kw_across_key *key = &plan->keys[i];
        m->keys[m->count].key = key_of(&key->name);
        m->keys[m->count].mine = key->lot == call->lot;
        m->keys[m->count].foreign = key->foreign;
        m->keys[m->count].what = key->what;
        m->keys[m->count++].value = key->value.data ? atoi(key->value.data) : 0;
    }
}

static void help(const struct kw_across_old *old) {
    for (unsigned i = 0; i < CLIENTS; i++) {
        if (world.helpers[i].plan) continue;
        world.helpers[i].plan = kw_across_new_for(old, &map, world.now_us + 1000000);
        return;
    }
}

static void drive(struct client *client, unsigned number) {
    struct kw_across_now at = now();
    struct kw_across_call call;
    kw_across_tick(client->plan, &at);
    while (kw_across_next(client->plan, &at, &call)) send(client->plan, number, &call);
    if (client->plan->met) help(&client->plan->old);
    client->plan->met = false;
    if (!client->heard && client->plan->reply.len) {
        client->heard = true;
        if (client->plan->reads) {
            client->reads++;
            world.torn +=
                client->plan->reply.data[0] == ':' && atoi(client->plan->reply.data + 1) != START * (KEYS - 1);
        } else {
            client->sure += client->plan->reply.data[0] == ':';
            client->maybe += strncmp(client->plan->reply.data, "-INDOUBT", 8) == 0;
        }
    }
    if (!kw_across_is_over(client->plan)) return;
    kw_across_free(client->plan);
    client->plan = NULL;
}

/* A transfer, which counts itself, or a look at all but the counter. */
static void begin(struct client *client) {
    struct kw_arg keys[KEYS];
    char name[16];
    bool reads = pick(3) == 0;
    unsigned count = reads ? KEYS - 1 : 2 + pick(2), first = pick(KEYS - 1);
    for (unsigned i = 0; i < count; i++) keys[i] = (struct kw_arg){names[(first + i) % (KEYS - 1)], 2};
    if (!reads) keys[count++] = (struct kw_arg){names[KEYS - 1], 2};
    struct kw_across_job job = {.keys = keys, .key_count = count, .mode = "", .home = -1, .reads = reads};
    snprintf(name, sizeof(name), "t%u", world.names++);
    client->plan = kw_across_new(&job, name, &map, world.now_us + 2000000);
    client->heard = false;
}

/* The coordinator is gone: whatever it has asked for goes on, and nobody hears the answers. */
static void die(struct client *client) {
    for (unsigned i = 0; i < MESSAGES; i++) {
        if (world.messages[i].plan == client->plan) world.messages[i].plan = NULL;
    }
    client->maybe += !client->heard && !client->plan->reads;
    kw_across_free(client->plan);
    client->plan = NULL;
}

static void deliver(struct message *m) {
    struct kw_across_answer answer = {.said = KW_SAID_NOTHING};
    struct kw_across_now at = now();
    if (!m->lost) run(m, &answer);
    if (m->answer_lost || !m->plan) {
        kw_free(answer.items);
        kw_free(answer.text);
        answer = (struct kw_across_answer){.said = KW_SAID_NOTHING};
    }
    m->used = false;
    if (!m->plan) return;
    kw_across_take(m->plan, m->call.lot, &answer, &at);
    kw_free(answer.items);
    drive(client_of(m), m->client);
}

/* Sweeps find what nobody meets. */
static void sweep(void) {
    for (int i = 0; i < KEYS; i++) {
        struct kw_across_old old = {.key = {names[i], strlen(names[i])}};
        struct kw_arg lock = {world.cells[i].lock, strlen(world.cells[i].lock)};
        if (world.cells[i].locked && kw_across_read_lock(&lock, &old) && now().wall_ms > old.deadline_ms) help(&old);
    }
    for (unsigned i = 0; i < world.record_count; i++) {
        struct kw_across_old old = {.home_slot = 0};
        snprintf(old.id, sizeof(old.id), "%s", world.records[i].id);
        if (world.records[i].committed) help(&old);
    }
}

static void live(uint64_t seed) {
    world = (struct world){.random = seed * 0x9e3779b97f4a7c15ULL | 1, .told = world.told};
    for (int i = 0; i < KEYS; i++) world.cells[i].value = i < KEYS - 1 ? START : 0;
    for (; world.now_us < TIME_US + QUIET_US; world.now_us += STEP_US) {
        world.quiet = world.now_us >= TIME_US / 3;
        bool work = world.now_us < TIME_US / 3;
        for (unsigned i = 0; i < MESSAGES; i++) {
            if (world.messages[i].used && world.messages[i].due_us <= world.now_us) deliver(&world.messages[i]);
        }
        for (unsigned i = 0; i < CLIENTS; i++) {
            if (!world.clients[i].plan && work && pick(10) == 0) begin(&world.clients[i]);
            if (world.clients[i].plan) drive(&world.clients[i], i);
            if (world.clients[i].plan && work && pick(400) == 0) die(&world.clients[i]);
            if (world.helpers[i].plan) drive(&world.helpers[i], CLIENTS + i);
        }
        if (world.now_us % 500000 == 0) sweep();
        if (world.now_us > TIME_US && world.now_us % 1000000 == 0) {
            bool idle = true;
            for (unsigned i = 0; i < CLIENTS; i++) idle &= !world.clients[i].plan && !world.helpers[i].plan;
            for (unsigned i = 0; i < MESSAGES; i++) idle &= !world.messages[i].used;
            if (idle) break;
        }
    }
}

static int all_reads; /* of all worlds */

static const char *judge(void) {
    int sum = 0, sure = 0, maybe = 0, reads = 0;
    for (int i = 0; i < KEYS; i++) {
        if (world.cells[i].locked) return "a key is locked";
        if (i < KEYS - 1) sum += world.cells[i].value;
    }
    for (unsigned i = 0; i < world.record_count; i++) {
        if (world.records[i].committed) return "a commit record is left";
    }
    for (unsigned i = 0; i < CLIENTS; i++) {
        if (world.clients[i].plan) return "a plan does not end";
        sure += world.clients[i].sure;
        reads += world.clients[i].reads;
        maybe += world.clients[i].maybe;
    }
    if (sum != START * (KEYS - 1)) return "money has appeared or vanished";
    int count = world.cells[KEYS - 1].value;
    if (count < sure || count > sure + maybe) return "a transfer was lost, or came twice";
    if (world.torn) return "half a transfer was seen";
    all_reads += reads;
    return sure > 5 ? NULL : "hardly anything has happened";
}

static void end(void) {
    for (unsigned i = 0; i < CLIENTS; i++) {
        kw_across_free(world.clients[i].plan);
        kw_across_free(world.helpers[i].plan);
    }
}

static void test_nothing_is_lost(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= 60; seed++) {
        live(seed);
        const char *wrong = judge();
        end();
        if (wrong) fail_msg("world %llu: %s", (unsigned long long)seed, wrong);
    }
    assert_true(all_reads > 200);
}

int main(int argc, char **argv) {
    if (argc > 1) {
        world.told = true;
        live(strtoull(argv[1], NULL, 10));
        const char *wrong = judge();
        printf("%s\n", wrong ? wrong : "all is well");
        end();
        return wrong != NULL;
    }
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_nothing_is_lost)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}

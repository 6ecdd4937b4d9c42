/*
 * Happy path of a round: to each node goes one pipeline, with the questions about the keys of its last page and the
 * SCAN for the next; then the replies are read, node by node, while the others still work. A node that is lost only
 * ends its own walk. Pages are the walker's.
 */
#include "cli/lib/keys.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/lib/process.h"
#include "cli/lib/reply.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/topology/lock_module.h"

enum { PAGE_KEYS = 200, PAUSE_MAX_MS = 2000, WORDS_MAX = 4 };

struct walker {
    struct kw_cli_fleet_node *node; /* ref */
    unsigned index;                 /* of the node, in the fleet */
    redisReply *page;               /* own: what SCAN answered; NULL: none was read yet */
    char cursor[24];
    unsigned long long seen;
    bool done;
};

/* ---- asking */

static void question_append(redisContext *link, const char *question, const redisReply *key) {
    const char *words[WORDS_MAX];
    size_t lens[WORDS_MAX];
    int count = 0;
    for (const char *at = question; *at != '\0'; at += lens[count++], at += *at == ' ') {
        words[count] = at;
        lens[count] = strcspn(at, " ");
    }
    words[count] = key->str;
    lens[count++] = key->len;
    (void)redisAppendCommandArgv(link, count, words, lens);
}

static bool has_more(const struct walker *walker) {
    return walker->page == NULL || strcmp(walker->cursor, "0") != 0;
}

static void ask(struct walker *walker, const struct kw_cli_keys_walk *walk) {
    const redisReply *keys = kw_cli_list_at(walker->page, 1);
    if (walker->node->link == NULL) return;
    for (size_t i = 0; i < kw_cli_list_len(keys); i++) {
        for (unsigned q = 0; q < walk->question_count; q++)
            question_append(walker->node->link, walk->questions[q], keys->element[i]);
    }
    if (has_more(walker)) (void)redisAppendCommand(walker->node->link, "SCAN %s COUNT %d", walker->cursor, PAGE_KEYS);
    kw_cli_fleet_flush(walker->node);
}

/* ---- hearing */

static bool key_hear(struct walker *walker, const struct kw_cli_keys_walk *walk, const redisReply *name) {
    redisReply *answers[KW_CLI_KEYS_QUESTIONS_MAX] = {0};
    bool whole = true;
    for (unsigned q = 0; q < walk->question_count && whole; q++) {
        answers[q] = kw_cli_fleet_reply(walker->node);
        whole = answers[q] != NULL;
    }
    struct kw_cli_key key = {.node = walker->index, .name = name, .answers = answers};
    if (whole && !kw_module_is_record(name->str, name->len) && (walk->most == 0 || walker->seen < walk->most)) {
        walk->see(walk->ctx, &key);
        walker->seen++;
    }
    for (unsigned q = 0; q < walk->question_count; q++) freeReplyObject(answers[q]);
    return whole;
}

static void hear(struct walker *walker, const struct kw_cli_keys_walk *walk) {
    const redisReply *keys = kw_cli_list_at(walker->page, 1);
    bool more = has_more(walker), whole = true;
    for (size_t i = 0; i < kw_cli_list_len(keys) && whole; i++) whole = key_hear(walker, walk, keys->element[i]);
    freeReplyObject(walker->page);
    walker->page = whole && more ? kw_cli_fleet_reply(walker->node) : NULL;
    walker->done = kw_cli_list_len(walker->page) != 2 || (walk->most > 0 && walker->seen >= walk->most);
    if (walker->done) return;
    (void)snprintf(walker->cursor, sizeof(walker->cursor), "%s", kw_cli_reply_text(kw_cli_list_at(walker->page, 0)));
}

/* ---- all together */

/* Leaves the nodes to their clients for the rest of their time. */
static void rest(uint64_t took_us, unsigned share) {
    uint64_t pause_ms = took_us * (100 - share) / share / 1000;
    if (pause_ms > 0) kw_process_pause_ms(pause_ms < PAUSE_MAX_MS ? (unsigned)pause_ms : PAUSE_MAX_MS);
}

static bool round_go(struct walker *walkers, unsigned count, const struct kw_cli_keys_walk *walk) {
    bool more = false;
    for (unsigned i = 0; i < count; i++) {
        if (!walkers[i].done) ask(&walkers[i], walk);
    }
    for (unsigned i = 0; i < count; i++) {
        if (!walkers[i].done) hear(&walkers[i], walk);
        more = more || !walkers[i].done;
    }
    return more;
}

unsigned long long kw_cli_keys_go(struct kw_cli_fleet *fleet, const unsigned *nodes, unsigned count,
                                  const struct kw_cli_keys_walk *walk) {
    struct walker *walkers = kw_calloc(count + 1, sizeof(*walkers));
    uint64_t deadline_ms = walk->limit_ms > 0 ? kw_clock_ms() + walk->limit_ms : UINT64_MAX;
    unsigned long long seen = 0;
    for (unsigned i = 0; i < count; i++) {
        walkers[i] = (struct walker){.node = &fleet->nodes[nodes[i]], .index = nodes[i], .cursor = "0"};
    }
    for (bool more = true; more && kw_clock_ms() < deadline_ms && (walk->ended == NULL || !walk->ended());) {
        uint64_t begun_us = kw_clock_us();
        more = round_go(walkers, count, walk);
        seen = 0;
        for (unsigned i = 0; i < count; i++) seen += walkers[i].seen;
        if (walk->pause != NULL) walk->pause(walk->ctx, seen);
        if (more) rest(kw_clock_us() - begun_us, walk->share);
    }
    for (unsigned i = 0; i < count; i++) freeReplyObject(walkers[i].page);
    kw_free(walkers);
    return seen;
}

/* ---- names */

static void name_show(struct kw_str *out, const char *name, size_t len, size_t most) {
    for (size_t i = 0; i < len && i < most; i++) {
        bool plain = name[i] > ' ' && name[i] <= '~' && name[i] != '\\';
        kw_str_printf(out, plain ? "%c" : "\\x%02x", (unsigned char)name[i]);
    }
    if (len > most) kw_str_append_text(out, "...");
}

void kw_cli_keys_show(struct kw_str *out, const char *name, size_t len, size_t most) {
    const struct kw_space *space = kw_space_of_stored(name, len);
    char *room = kw_malloc(len + 1);
    struct kw_arg own = space != NULL ? kw_space_restore(space, name, len, room) : (struct kw_arg){0};
    if (own.data == NULL)
        name_show(out, name, len, most);
    else
        name_show(out, own.data, own.len, most);
    if (own.data != NULL && space->database > 0) kw_str_printf(out, " (database %u)", space->database);
    kw_free(room);
}

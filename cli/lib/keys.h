/*
 * Going over the keys of a cluster: SCAN at several nodes at once, with questions about each key in the same pipeline.
 * The nodes are spared: after each page comes a pause, in proportion to the time that the page took. Main thread.
 */
#ifndef KW_CLI_LIB_KEYS_H
#define KW_CLI_LIB_KEYS_H

#include "base/str.h"
#include "cli/lib/node_pool.h"

enum { KW_CLI_KEYS_QUESTIONS_MAX = 3 };

/* One key with the answers to the questions, in their order. All borrowed for the call. */
struct kw_cli_key {
    unsigned node; /* index in the fleet */
    const redisReply *name;
    redisReply *const *answers; /* a key that has just gone is answered as the command does it */
};

struct kw_cli_keys_walk {
    const char *questions[KW_CLI_KEYS_QUESTIONS_MAX]; /* commands, without the key behind them: "PTTL" */
    unsigned question_count;
    unsigned share;          /* of a node's time that this may take, percent */
    unsigned long long most; /* keys of one node; 0: all */
    unsigned limit_ms;       /* for all of it; 0: none */
    void (*see)(void *ctx, const struct kw_cli_key *key);
    void (*pause)(void *ctx, unsigned long long seen); /* after each page; NULL: nothing is to be told */
    bool (*ended)(void);                               /* whether to stop; NULL: never */
    void *ctx;
};

/* Returns how many keys were seen. `nodes`: indexes in the fleet. Those that do not answer are left out. */
unsigned long long kw_cli_keys_go(struct kw_cli_fleet *fleet, const unsigned *nodes, unsigned count,
                                  const struct kw_cli_keys_walk *walk);

/*
 * Appends a key's name as clients have it, with its database where that is not 0; cut to `most` bytes, and with \xNN
 * for what a terminal should not get.
 */
void kw_cli_keys_show(struct kw_str *out, const char *name, size_t len, size_t most);

#endif

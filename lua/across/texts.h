/*
 * The scripts that run at the nodes for work over several slots: head.lua, one of the steps, tail.lua. They are the
 * same at every proxy, so a node keeps them, and gets their arguments only. Constant after the first call; any thread.
 *
 * Keyway's own keys begin with "keyway:{" and a tag of the slot that they are about:
 *
 *   keyway:{tag}l      hash: key -> the lock: "ID HOME-SLOT DEADLINE 1"; 0: there was no value
 *   keyway:{tag}hKEY   the old value of a locked key
 *   keyway:{tag}c      hash: ID -> what a transaction has written, until it is everywhere
 *   keyway:{tag}m      the slot is about to move: nothing is locked there; expires
 *   keyway:{tag}aID    this transaction will never commit; expires
 *   keyway:{tag}t1, u1, bKEY   exist within one step only
 */
#ifndef KW_LUA_ACROSS_TEXTS_H
#define KW_LUA_ACROSS_TEXTS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/digest.h"

struct kw_command;

enum kw_across_step {
    KW_ACROSS_LOCK,
    KW_ACROSS_WORK,
    KW_ACROSS_RESOLVE,
    KW_ACROSS_UNLOCK,
    KW_ACROSS_FORGET,
    KW_ACROSS_SWEEP,
    KW_ACROSS_OPEN,
    KW_ACROSS_BAR,
    KW_ACROSS_PEEK,
    KW_ACROSS_STEPS,
    KW_ACROSS_CHECK = KW_ACROSS_STEPS, /* no script: whether what PEEK has read is untouched */
};

struct kw_across_text {
    const char *text;
    size_t len;
    char sha1[KW_SHA1_HEX + 1];
};

const struct kw_across_text *kw_across_text(enum kw_across_step step);

/* Whether a script may call the command at the home shard: it has keys, or needs none. */
bool kw_across_command_is_known(const struct kw_command *cmd);

/* Three characters that hash to the slot. They are part of names at the nodes: never change how they are found. */
enum { KW_ACROSS_TAG = 3 };
const char *kw_across_tag(unsigned slot); /* not terminated; those of the next slot follow */

/*
 * A function for the script that promotes a replica: it does not know which slots were shut, and locked keys are in
 * place there. Called right behind TAKEOVER, `across({'', ARGV[n], '0', '16383'})` hides and shuts them before anybody
 * else comes. ARGV[n] is kw_across_tags().
 */
const char *kw_across_takeover(void);
const char *kw_across_tags(void); /* the tags of all slots, terminated */

#define KW_ACROSS_PREFIX "keyway:{"

/*
 * The setting that allows all this. The first proxy that has it makes it one of the whole, and locks nothing before
 * the metadata service knows it: where the service has no such setting, slots are never locked, and failovers and
 * moves need not look.
 */
#define KW_ACROSS_SETTING "cross-slot"

/* A function for scripts that pass on the reply to a command in RESP3: in_resp3(words, their number). */
extern const char kw_across_shapes[];

/* The parts, made from the files. */
extern const char kw_across_head[], kw_across_tail[], kw_across_lock[], kw_across_work[], kw_across_resolve[],
    kw_across_unlock[], kw_across_forget[], kw_across_sweep[], kw_across_open[], kw_across_bar[], kw_across_peek[],
    kw_across_spelled[], kw_across_marks[];

#endif

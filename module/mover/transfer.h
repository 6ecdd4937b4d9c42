/*
 * Carries parts (module/parts/parts.h) from one primary to others, over the cluster bus, so that no node waits for
 * another. A source sends one round at a time, or two if it reads ahead. A target applies its part only when the
 * metadata leader names the round's random ID, and the leader takes the acknowledgment back. All of this is in memory.
 *
 * An acknowledgment is the ID of the last round that was applied, and the tags of the entries that failed, each after a
 * space.
 */
#pragma once

#include "module/parts/parts.h"
#include "module/server/api.h"

/* The steps for one copy. `tag` is empty for a value that is sent whole. */
struct kw_transfer_entry {
    struct kw_text copy, tag;
    struct kw_text event; /* what has removed the key, if it does not exist after the steps; or empty */
    struct kw_text steps;
};

enum kw_transfer_round {
    KW_TRANSFER_ROUND_NEW,     /* the caller adds entries, and then calls kw_transfer_send() */
    KW_TRANSFER_ROUND_PENDING, /* the targets have yet to apply the current one */
    KW_TRANSFER_ROUND_LOST,    /* a target has forgotten the earlier ones */
};

void kw_transfer_init(rm_context *context);
/* Runs a command of the leader, unless the node is fenced. The filter ignores the calls that `run` makes. */
typedef int kw_transfer_fn(rm_context *context, struct kw_arena *arena, struct kw_text_list args);
int kw_transfer_command(rm_context *context, rm_string **argv, int argc, kw_transfer_fn *run);
/* Returns a new part whose commands run in such a command. */
struct kw_part kw_transfer_part(struct kw_arena *arena, long long budget);

/* ---- On a source */

/* Drops the current transfer, and starts one to the nodes with these IDs, if any. One may be this node. */
void kw_transfer_start(struct kw_text_list ids);
/* Begins a round if the current one is acknowledged. Otherwise, sends that again from time to time. */
enum kw_transfer_round kw_transfer_advance(struct kw_text ack);
/*
 * Begins a round while the current one is being applied, if `ack` is that of the one before and there is only one
 * target. Otherwise, returns false.
 */
bool kw_transfer_read_ahead(struct kw_text ack);
/* Returns the ID of the round that a target with this acknowledgment has to apply next. */
struct kw_text kw_transfer_next_id(struct kw_text ack);
void kw_transfer_add(size_t target, const struct kw_transfer_entry *entry);
/* Sends the round. A target without entries gets nothing, unless it is the only one, and is another node. */
void kw_transfer_send(void);
struct kw_text kw_transfer_id(void); /* of the current round */
bool kw_transfer_has_entries(size_t target);

/* ---- On a target */

/* Calls kw_part_apply(), or sets the part's error. */
typedef void kw_transfer_apply_fn(rm_context *context, struct kw_part *part, const struct kw_transfer_entry *entry);

/* Returns true if the round has arrived, has not been applied, and is the first of its transfer. */
bool kw_transfer_is_first(struct kw_text source, struct kw_text id);
/* Applies the round if it has arrived and is the next one. Replies with the acknowledgment, or with a whole value's
 * error. */
int kw_transfer_apply(rm_context *context, struct kw_text source, struct kw_text id, kw_transfer_apply_fn *apply);
/* Returns true if this is the last round that was applied. The copies are then as the source knew them at that time. */
bool kw_transfer_is_applied(struct kw_text source, struct kw_text id);
/* Makes a source start over, or all of them if `node` is empty. Call it when copies have changed without an event. */
void kw_transfer_forget(struct kw_text node);

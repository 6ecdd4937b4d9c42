/*
 * A snapshot of the slots that this node owns and is not moving. Asking the server about a slot costs as much as a
 * command, and a large transaction has hundreds of slots. The snapshot exists only while it is in demand.
 *
 * A node takes part in every safe change of its slots: through a command, an atomic migration, or a new role. Each of
 * those drops the snapshot before it takes effect. Only a claim on the cluster bus goes unnoticed, for up to a second.
 * The server then deletes the slot's keys and locks, so no transaction could rely on that slot anyway.
 */
#pragma once

#include "cluster/slot_set.h"
#include "module/lib/key.h"

/* Returns false if the slot is not known to be stable. It may be stable even if the cluster is down. */
bool kw_stable_slots_contain(int slot);
/* Returns true while an atomic migration exports the slot. */
bool kw_stable_slots_is_exporting(int slot);

/* Drops the snapshot if it is too old. Call it before a command uses the snapshot. */
void kw_stable_slots_expire(void);
/* Does the same, and then tries to take a missing one. Never call it inside a script. */
void kw_stable_slots_require(void);
/* Drops the snapshot. Call it whenever the node's slots may change. */
void kw_stable_slots_forget(void);
/* Call it for each CLUSTER command before the server gets it. The server may run it much later. */
void kw_stable_slots_on_command(struct kw_text subcommand);
/* Call it for each event of an atomic migration. A slot is not stable while it is exported. */
void kw_stable_slots_on_job(const struct kw_slot_set *slots, bool is_exporting);
/* Takes a new snapshot if one is due. Call it from the periodic timer. */
void kw_stable_slots_tick(void);

/* Returns all of this primary's slots, or NULL if some are migrating, or may have changed since the last update. */
const struct kw_slot_set *kw_stable_slots_settled(void);
void kw_stable_slots_update_settled(void);
/* Schedules an update. Unlike a timer, it also runs if a long script starts first. */
void kw_stable_slots_update_settled_soon(void);

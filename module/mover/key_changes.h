/*
 * Logs what happens to one large key between two rounds of its copy, and turns that into steps for the part of the copy
 * that exists (module/parts/). Several copies can follow the same key. Main thread only.
 */
#pragma once

#include "module/parts/parts.h"
#include "module/server/api.h"
#include "module/server/catalog.h"

struct kw_change_log {
    struct kw_arena arena;
    struct kw_builder items;            /* an array of kw_part_event, or of kw_text_list for commands */
    struct kw_arena_map by_address;     /* of the commands */
    uint64_t search_us, searched_at_us; /* how long the commands of its events have searched a list, and until when */
    size_t bytes;
    uint64_t epoch; /* of its commands */
    bool is_incomplete;
};

struct kw_key_changes {
    struct kw_key_changes *next; /* of the same key */
    rm_string *name;
    struct kw_part_value value; /* the caller sets its type when the copy starts */
    bool was_deleted;
    uint64_t epoch;                           /* the log may lack commands of this one */
    struct kw_change_log events, commands[2]; /* by the parity of their epoch */
};

extern size_t kw_key_changes_count; /* of the keys that are followed */

/* Starts to log. The struct must not move. Events arrive only after kw_followed_keys_subscribe(). */
void kw_key_changes_init(struct kw_key_changes *changes, struct kw_text name);
void kw_key_changes_deinit(struct kw_key_changes *changes);

/* While any key is followed, call these with each command that leaves the filter, and with each keyspace event. */
void kw_key_changes_note_command(rm_command *command);
void kw_key_changes_note_event(rm_context *context, int type, const char *name, rm_string *key_name);

/* Returns false while a command that was queued before the log began could still write. A copy would miss that. */
bool kw_key_changes_are_complete(const struct kw_key_changes *changes);
/* Returns true if a logged command may not have run yet. */
bool kw_key_changes_may_be_queued(const struct kw_key_changes *changes);
/* Estimates the work of the next kw_key_changes_follow(), in bytes, like a part's budget. */
long long kw_key_changes_cost(const struct kw_key_changes *changes);
/* Adds the steps for the logged changes. Returns false if the copy must start over. */
bool kw_key_changes_follow(struct kw_key_changes *changes, struct kw_part *part);

/* Returns true if a copy must assume that the command changes its keys. `info` is NULL for an unknown command. */
static inline bool kw_key_changes_may_write(const struct kw_server_command *info) {
    if (!info) return true;
    return info->writes && !info->is_own;
}

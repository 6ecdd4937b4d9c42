/*
 * Families (cluster/keyspace/family.h) are the same at all proxies: where two had others, each would give the keys
 * other names. With the metadata service they change while clients are served, in phases that every proxy has to go
 * along with (raft/commands/families.c). From the one in which all hold their clients' commands back until the last has
 * the new families, no command runs by the old ones.
 *
 * A proxy that starts compares its own configuration. It ends when that has others; without any it takes those of the
 * whole. Main thread.
 */
#ifndef KW_PROXY_META_FAMILIES_H
#define KW_PROXY_META_FAMILIES_H

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

struct kw_meta_client;

enum kw_family_phase {
    KW_FAMILIES_SETTLED, /* no change is under way */
    KW_FAMILIES_WATCHED, /* it is noted when a client writes a key that would get another name */
    KW_FAMILIES_HELD,    /* commands wait; those from before have ended. Refused after such a write */
    KW_FAMILIES_FORCED,  /* the same, whatever was written */
    KW_FAMILIES_CHANGED, /* these are in force */
};

/* Why it was not done; NULL: it was. Borrowed. */
typedef void kw_family_done(void *ctx, const char *why);

/* What the process does for it: proxy/keyspace/family_switch.h. */
struct kw_family_hooks {
    /* Enters a phase of the change to these families, as lines. `done` runs later, not within the call. */
    void (*enter)(void *ctx, enum kw_family_phase phase, const char *lines, kw_family_done *done, void *done_ctx);
    /* The families are known, or cannot be asked for: clients may come. Once. */
    void (*known)(void *known_ctx);
    void *ctx, *known_ctx;
};

struct kw_families_follow;

/* `client` and `id`, that of this process, are borrowed and outlive it. */
struct kw_families_follow *kw_families_follow_new(uv_loop_t *loop, struct kw_meta_client *client, const char *id,
                                                  const struct kw_family_hooks *hooks);
/* The service tells of something new, or can be reached again. */
void kw_families_told(struct kw_families_follow *follow);
/* Returns true once all workers have received the families from the service. */
bool kw_families_are_loaded(const struct kw_families_follow *follow);
/* No metadata node answers. */
void kw_families_unreachable(struct kw_families_follow *follow);
/* Asks nothing any more. Before the client is closed. */
void kw_families_follow_stop(struct kw_families_follow *follow);
/* Call it after the client has closed. The loop frees the memory. */
void kw_families_follow_close(struct kw_families_follow *follow);

/* ---- Changes that begin here: family_change.c. One at a time. */

/* This very text is the reason where another change is made at the same moment: try again. */
extern const char kw_family_change_met_another[];

/*
 * Has every proxy watch what its clients write, until kw_family_change_decide() or kw_family_change_drop(). `from`:
 * those that the new families were made from, which have to be in force still.
 */
void kw_family_change_watch(struct kw_families_follow *follow, const char *from, const char *lines,
                            kw_family_done *done, void *ctx);
/* Has every proxy change to these families. `force`: also when clients have written keys that they will not find. */
void kw_family_change_decide(struct kw_families_follow *follow, bool force, kw_family_done *done, void *ctx);
/* Takes the change back. */
void kw_family_change_drop(struct kw_families_follow *follow);

#endif

/*
 * A mark at the shards, which says that the default user has rules in the metadata service. A proxy that starts while
 * the service is away cannot know these. With the mark it serves nobody; without it, it serves the default user as its
 * own configuration says, so that those who have no users do not depend on the service.
 *
 * The mark is a library of functions, keyway_users, for the reasons in proxy/keyspace/fingerprint.h. FUNCTION FLUSH
 * removes it, so it is written again every few seconds. Main thread.
 */
#ifndef KW_PROXY_ACL_MARK_H
#define KW_PROXY_ACL_MARK_H

#include <stdbool.h>
#include <uv.h>

struct kw_settings;
struct kw_topology;
struct kw_users_mark;

/* `settings` is borrowed. */
struct kw_users_mark *kw_users_mark_new(uv_loop_t *loop, const struct kw_settings *settings);
/* No callback runs after this. The memory is freed from the loop. */
void kw_users_mark_free(struct kw_users_mark *mark);

/* Says where the shards are. What is asked for below waits until that is known. */
void kw_users_mark_topology(struct kw_users_mark *mark, struct kw_topology *topology);

/* Writes or removes the mark, as well as it can. A read that is under way ends without its callback. */
void kw_users_mark_set(struct kw_users_mark *mark, bool marked);

/* Asks the shards until one at least has answered; then `fn` runs. While that goes on, more calls do nothing. */
void kw_users_mark_read(struct kw_users_mark *mark, void (*fn)(void *ctx, bool marked), void *ctx);

#endif

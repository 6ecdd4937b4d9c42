/*
 * Cluster-wide settings from the metadata service. They override this proxy's own configuration until they are removed
 * there. Main thread.
 */
#ifndef KW_PROXY_META_LIVE_H
#define KW_PROXY_META_LIVE_H

#include <stddef.h>

#include "base/str.h"

struct kw_config;
struct kw_live;

/* `cfg` is borrowed. */
struct kw_live *kw_live_new(struct kw_config *cfg);
void kw_live_free(struct kw_live *live);

/*
 * Applies the settings in `reply`, the RESP2 reply to KEYWAY SCAN config. Those that have not changed are skipped.
 * Appends the result for each to `report`, in the format of raft/commands/cluster_config.c. Returns 0, or KW_EPROTOCOL
 * when the reply has another form.
 */
int kw_live_take(struct kw_live *live, const char *reply, size_t len, struct kw_str *report);

/* The value that this proxy has itself, own. NULL: it has none, an empty one, or the service has one. */
char *kw_live_unsaid(struct kw_live *live, const char *name);

/* A RESP2 reply to KEYWAY SCAN: a cursor, and a list of key, value, version. Own; NULL: it has another form. */
struct redisReply *kw_live_parse_scan(const char *reply, size_t len);

#endif

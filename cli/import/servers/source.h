/* The connections to one source of a job. Main thread. */
#pragma once

#include "cli/import/servers/link.h"
#include "cli/import/state/job.h"

/* Connects to the source. Returns false after reporting an error, or failing the job. */
bool kw_import_source_open(struct kw_import_source *source);
void kw_import_source_disconnect(struct kw_import_source *source); /* the `from` of its keys becomes invalid */
/* Returns a borrowed connection, or NULL after failing the job. */
redisContext *kw_import_source_link(struct kw_import_source *source, unsigned database);

/* Like kw_import_link_reply(), on the key's `from`. */
redisReply *kw_import_source_reply(const struct kw_import_key *key);
/* Like kw_import_link_ask(). */
#define kw_import_source_ask(source, link, ...) kw_import_link_ask((source)->job, link, (source)->address, __VA_ARGS__)
const char *kw_import_source_info(struct kw_import_source *source, const char *section); /* "" after an error */

/* Sends a heartbeat if one is due, so that the source keeps the replication stream open. */
void kw_import_source_heartbeat(struct kw_import_source *source);

/* Refreshes the source's `keys`, `databases` and `highest`. */
void kw_import_source_read_databases(struct kw_import_source *source);
/* Refreshes the source's `keys`. With `all_databases`, also claims each database that has keys. */
void kw_import_source_refresh_databases(struct kw_import_source *source);
/* Returns the memory that the data of all sources uses. */
long long kw_import_source_total_bytes(struct kw_import_job *job);

/* Returns true if the command that was last read from the stream follows the source's `target_offset`. */
static inline bool kw_import_source_is_late(const struct kw_import_source *source) {
    return source->has_target_offset && source->offset > source->target_offset;
}

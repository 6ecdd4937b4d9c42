/*
 * Carries out SCRIPT FLUSH of any proxy at this one: it forgets the texts of scripts, and tells the metadata service
 * when no thread can bring one back. Main thread.
 */
#ifndef KW_PROXY_META_FLUSH_H
#define KW_PROXY_META_FLUSH_H

#include <stdint.h>
#include <uv.h>

struct kw_flush;
struct kw_meta_client;
struct kw_server;

/* All borrowed; they must outlive the flush. `id` is that of this process. */
struct kw_flush *kw_flush_new(uv_loop_t *loop, struct kw_server *server, struct kw_meta_client *client, const char *id);
/* The service tells of a flush, which may be one from before. */
void kw_flush_told(struct kw_flush *flush, uint64_t version);
/* After the workers have ended. The loop frees the memory. */
void kw_flush_close(struct kw_flush *flush);

#endif

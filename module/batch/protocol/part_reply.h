/* Builds the replies of steps, and keeps the connections that wait for one. */
#pragma once

#include "module/batch/protocol/part_node.h"

/* Returns room for this many more bytes, which the caller fills. */
char *kw_part_reply_extend(struct kw_part_buffer *buffer, size_t size);
void kw_part_reply_append(struct kw_part_buffer *buffer, struct kw_text text);
void kw_part_reply_free(struct kw_part_buffer *buffer);
/* Adds an entry to a refusal, which may be empty so far. The positions must not decrease. */
void kw_part_reply_refuse(struct kw_part_buffer *refusal, enum kw_batch_refusal cause, uint32_t position);

/* Replies to the running step with a status that has no payload. */
void kw_part_reply_status(struct kw_part_node *node, enum kw_batch_status status);
/* Replies with the buffer, and frees it. */
void kw_part_reply_send(struct kw_part_node *node, struct kw_part_buffer *buffer);
/* Replies with APPLIED from a marker. */
void kw_part_reply_from_marker(struct kw_part_node *node, const struct kw_queued_part *marker, bool has_replies);

/* Blocks the running step's connection. `deadline_ms` is 0 for APPLY. */
void kw_part_reply_block(struct kw_part_node *node, struct kw_queued_part *part, uint64_t deadline_ms);
/* Replies to a blocked connection, and frees the waiter. */
void kw_part_reply_wake(struct kw_part_node *node, struct kw_part_waiter *waiter, struct kw_text reply);
void kw_part_reply_wake_all(struct kw_part_node *node, struct kw_queued_part *part, struct kw_text reply);
/* Only AWAIT gets the status. A step that was applying the part gets QUEUED, so that its proxy asks again. */
void kw_part_reply_wake_with_status(struct kw_part_node *node, struct kw_queued_part *part,
                                    enum kw_batch_status status);

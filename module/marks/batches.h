/* The node's dirty table (seal_rule.h), and the batch that each connection has opened in it. Main thread only. */
#pragma once

#include "module/marks/seal_rule.h"

extern struct kw_seal_rule kw_batches_rule;

enum kw_batch_end {
    KW_BATCH_NONE, /* the connection had no open batch */
    KW_BATCH_ENDED,
    KW_BATCH_OUTDATED, /* it was opened in an earlier epoch, so its writes may belong to another history */
};

/* Copies the scopes. If a batch is still open, the next end stands for both. */
void kw_batches_open(uint64_t client_id, struct kw_seal_scopes writes);
bool kw_batches_is_open(uint64_t client_id);
/* Lets the scopes of an open batch become clean until its end. The caller must touch them before the batch writes. */
void kw_batches_suspend(uint64_t client_id);
/* Makes a scope dirty until a seal that follows the running command is confirmed. */
void kw_batches_touch(uint32_t scope);
enum kw_batch_end kw_batches_end(uint64_t client_id);
/* Call it when a client has disconnected. It ends an open batch. */
void kw_batches_forget_client(uint64_t client_id);

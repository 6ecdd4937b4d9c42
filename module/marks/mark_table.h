/* The last marks of other nodes' connections, and of this node's closed ones. The least recently written are dropped.
 */
#pragma once

#include "base/base.h"

struct kw_mark {
    uint64_t link_id; /* not 0 */
    uint64_t number;
    bool is_own; /* the connection was to this process, and not to its primary */
};

/* Stores the mark, unless its connection has a later one. */
void kw_mark_table_put(struct kw_mark mark);
/* Takes back the mark `number` of another node's connection, because nothing has run after it. A later mark stays. */
void kw_mark_table_retract(uint64_t link_id, uint64_t number);
/* Returns NULL if the connection is unknown. The result is valid until the next change. */
const struct kw_mark *kw_mark_table_get(uint64_t link_id);
void kw_mark_table_clear(void);

/* The steps that follow a prepare. base/batch_wire.h says what each one returns. */
#pragma once

#include "module/batch/protocol/part_node.h"

/* Serves KW.PART, or KW.PART_RO unless `may_write`. It replies or blocks. Returns false if the step is malformed. */
bool kw_part_steps_run(struct kw_part_node *node, struct kw_text request, bool may_write);
/* Ends each AWAIT that has blocked for long enough. Returns the milliseconds until the next one has, or 0. */
uint64_t kw_part_steps_expire_waits(struct kw_part_node *node);

/* Decides whether a new part may join the queue. */
#pragma once

#include "module/batch/protocol/part_node.h"

/*
 * Serves KW.PREPARE, or KW.PREPARE_RO unless `may_write`. It takes the record, and replies or blocks. Returns false
 * instead if the record is malformed.
 */
bool kw_part_prepare_run(struct kw_part_node *node, rm_string *record, bool may_write);

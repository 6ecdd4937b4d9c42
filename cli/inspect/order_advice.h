/* Explains the rows of KEYWAY ORDERCOSTS: which commands and keys strict order delays, and the remedies. No I/O. */
#pragma once

#include <jansson.h>

#include "base/str.h"
#include "cluster/redis_reply.h"

/*
 * Appends a paragraph to `text` for each row that is frequent enough to matter. Returns an owned array of the same
 * rows, each with its `reason` and `fix`. `proxy` is the address for the commands in the text.
 */
json_t *kw_cli_order_advice_explain(const redisReply *rows, const char *proxy, struct kw_str *text);

/* Reads the end of a log, and removes secrets and stored values from it, for `keyway-cli debug-bundle`. Main thread. */
#pragma once

#include <jansson.h>

#include "base/str.h"

/* Appends the last megabyte of an open file. Returns false and sets errno on failure, or if it is not a regular file.
 */
bool kw_cli_log_excerpt_read(int fd, struct kw_str *out);

/* Appends the parts of `log` that are safe to share. The keys of the object `secrets` are the texts to mask. */
void kw_cli_log_excerpt_redact(const char *log, json_t *secrets, struct kw_str *out);

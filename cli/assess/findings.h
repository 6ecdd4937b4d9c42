/* Presents what a capture has found. The output has key names, but no other arguments. Main thread. */
#pragma once

#include <jansson.h>

#include "cli/assess/capture.h"

/* Appends the report on a finished capture to `out`, and returns it as a new JSON object too. Call it once. */
json_t *kw_findings_format(struct kw_capture *capture, struct kw_str *out);

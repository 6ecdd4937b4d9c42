/* Reads the scores of a sorted set in binary, which is several times faster than having the server print them. */
#pragma once

#include "module/lib/text.h"

/* Fills `scores` for consecutive members, from the highest down. Returns false on failure. Main thread only. */
bool kw_scores_read(struct kw_text name, struct kw_text_list members, double *scores);

/* The steps that copy a large value before its transaction takes any lock, while other clients still use it. */
#pragma once

#include "module/txn/step/step.h"

/* Refuses the step with LARGE and the names of those of its `sources` that need a draft, if there are any. */
bool kw_draft_check_sources(struct kw_step *s);

/* The keys of these steps are the source; the draft; the source and the draft; the draft and the locked copy. */
void kw_draft_read(struct kw_step *s);
void kw_draft_write(struct kw_step *s);
void kw_draft_copy(struct kw_step *s);
void kw_draft_adopt(struct kw_step *s);

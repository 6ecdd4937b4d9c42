/* Turns the stored key names in the reply to a script's call back into the client's names. */
#pragma once

#include "module/txn/step/step.h"

/* Returns `reply`, or a changed copy in `scratch`. `argv` is the call, and must not be empty. */
struct kw_text kw_client_names_restore(struct kw_step *s, struct kw_text_list argv, struct kw_text reply);

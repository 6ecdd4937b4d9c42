/* The sessions whose next command waits for a script's text or the list of functions. Worker thread only. */
#pragma once

#include "base/base.h"

struct kw_session;

struct kw_scripting_waiters {
    struct kw_session *first; /* linked through cold->script_next */
};

void kw_scripting_waiters_add(struct kw_scripting_waiters *waiters, struct kw_session *session);
/* Unless the query `is_done`, the sessions send another. If `error` (static) is set, their commands fail with it. */
void kw_scripting_waiters_resume(struct kw_scripting_waiters *waiters, bool is_done, const char *error);
/* Removes a closing session from those that it waits with, if any. */
void kw_scripting_waiters_cancel(struct kw_session *session);

/* The state machines of base/sm.h, with the module's assertions, which never stop the server. */
#pragma once

#include "base/sm.h"
#include "module/lib/assert.h"

/* Like KW_SM_MOVE(). The invariant must use KW_MODULE_ASSERT. */
#define KW_MODULE_SM_MOVE(sm, object, field, to)                                                                       \
    do {                                                                                                               \
        KW_MODULE_ASSERT(kw_sm_allows(sm, (object)->field, to));                                                       \
        (object)->field = (to);                                                                                        \
        kw_sm_check(sm, object);                                                                                       \
    } while (0)

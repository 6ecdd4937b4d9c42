/*
 * The module's assertions. The module runs inside the data nodes, so a failure never stops the server. It is logged,
 * which fails the tests, and counted, which raises an alert (module/server/safety.c). Main thread only.
 */
#pragma once

#include "base/base.h"
#include "module/server/api.h"

#ifndef KW_MODULE_SLOW_ASSERTIONS
#define KW_MODULE_SLOW_ASSERTIONS 0
#endif

#define KW_ASSERTION_FAILED "== CRITICAL == An assertion has failed at %s:%d: %s (failure %lld). Report this bug."

/* The failures of all assertions since the node started. */
extern long long kw_module_assert_failures;

/* Counts a failure, also in the assertion's own counter. Logs its 1st, 10th, 100th failure and so on. */
__attribute__((cold)) void kw_module_assert_record(long long *failures, const char *file, int line,
                                                   const char *condition);

/* Checks a condition in every build. */
#define KW_MODULE_ASSERT(condition)                                                                                    \
    do {                                                                                                               \
        static long long assertion_failures;                                                                           \
        if (!(condition)) kw_module_assert_record(&assertion_failures, __FILE__, __LINE__, #condition);                \
    } while (0)

/* Checks a condition only in test builds. Use it where a call to the server would slow down ordinary commands. */
#define KW_MODULE_SLOW_ASSERT(condition) KW_MODULE_ASSERT(!KW_MODULE_SLOW_ASSERTIONS || (condition))

/*
 * Assertions for test builds. The module runs inside the data nodes, so other builds do not evaluate them, and a
 * failure never stops the server. It logs a line instead, which fails the integration test, the fuzzer or the
 * simulator.
 */
#pragma once

#include "module/server/api.h"

#ifndef KW_MODULE_ASSERTIONS
#define KW_MODULE_ASSERTIONS 0
#endif

#define KW_ASSERTION_FAILED "== CRITICAL == An assertion has failed at %s:%d: %s"

#define KW_MODULE_ASSERT(condition)                                                                                    \
    ((void)(!KW_MODULE_ASSERTIONS || (condition) ||                                                                    \
            (rm.Log(NULL, "warning", KW_ASSERTION_FAILED, __FILE__, __LINE__, #condition), 0)))

/* The failure path of KW_ASSERT (base.h). Any thread. */
#pragma once

__attribute__((noreturn)) void kw_assert_failed(const char *cond, const char *file, int line);

/* The failure path of KW_ASSERT (base.h). Any thread. */
#pragma once

[[noreturn]] void kw_assert_failed(const char *cond, const char *file, int line);

/*
 * Replaces GCC's unwinder in the packages. Only jemalloc's heap profiler calls it, and gets empty stack traces. The
 * shared unwinder would be one more required library, and the static one needs glibc 2.35.
 */
#include <unwind.h>

_Unwind_Reason_Code _Unwind_Backtrace(_Unwind_Trace_Fn visit, void *argument) {
    (void)visit;
    (void)argument;
    return _URC_END_OF_STACK;
}

_Unwind_Ptr _Unwind_GetIP(struct _Unwind_Context *context) {
    (void)context;
    return 0;
}

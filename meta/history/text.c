/* Words failover outcomes and durations. */
#include "meta/history/text.h"

#include "meta/history/state/history.h"

const char *kw_history_text_outcome(unsigned outcome) {
    static const char *const names[KW_FAILOVER_OUTCOMES] = {
        [KW_FAILOVER_DEAD] = "down",     [KW_FAILOVER_UNRESPONSIVE] = "unresponsive", [KW_FAILOVER_PLANNED] = "planned",
        [KW_FAILOVER_FORCED] = "forced", [KW_FAILOVER_EXTERNAL] = "external",         [KW_FAILOVER_ABORTED] = "aborted",
    };
    KW_ASSERT(outcome < KW_FAILOVER_OUTCOMES);
    return names[outcome];
}

void kw_history_text_append_duration(struct kw_str *out, uint64_t ms) {
    unsigned long long s = ms / 1000 + (ms % 1000 > 0);
    if (s >= 3600) kw_str_printf(out, "%lluh%s", s / 3600, s % 3600 >= 60 ? " " : "");
    if (s % 3600 >= 60) kw_str_printf(out, "%llum%s", s % 3600 / 60, s < 3600 && s % 60 ? " " : "");
    if (s == 0 || (s < 3600 && s % 60)) kw_str_printf(out, "%llus", s % 60);
}

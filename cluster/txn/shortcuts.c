/* The names of the shortcuts, and which of them this process has turned off. */
#include "cluster/txn/shortcuts.h"

#include "base/arg.h"
#include "base/log.h"

static const char *const names[KW_SHORTCUT_COUNT] = {
    [KW_SHORTCUT_COPIES] = "copies",
    [KW_SHORTCUT_MERGING] = "merging",
    [KW_SHORTCUT_BUNDLES] = "bundles",
    [KW_SHORTCUT_PREFETCHING] = "prefetching",
    [KW_SHORTCUT_DEFERRED_WRITES] = "deferred-writes",
    [KW_SHORTCUT_DRAFTS] = "drafts",
};

static bool is_disabled[KW_SHORTCUT_COUNT];

bool kw_shortcuts_disable(const char *list) {
    for (struct kw_arg rest = kw_arg_of(list ? list : ""); rest.len > 0;) {
        struct kw_arg name = kw_arg_cut(&rest, ',');
        size_t at = 0;
        while (at < KW_SHORTCUT_COUNT && !kw_arg_equals(name, names[at])) at++;
        if (at == KW_SHORTCUT_COUNT) {
            kw_log(KW_LOG_WARNING, "Cannot start, because KEYWAY_TEST_WITHOUT has the unknown name '%.*s'. Unset it.",
                   (int)name.len, name.data);
            return false;
        }
        is_disabled[at] = true;
        kw_log(KW_LOG_WARNING, "KEYWAY_TEST_WITHOUT has turned off %s, so some requests are slower.", names[at]);
    }
    return true;
}

bool kw_shortcuts_allow(enum kw_shortcut shortcut) {
    KW_ASSERT(shortcut < KW_SHORTCUT_COUNT);
    return !is_disabled[shortcut];
}

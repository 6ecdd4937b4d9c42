/* Builds the scripting probe and classifies its errors. */
#include "lua/rewrite/probe.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cluster/slot.h"
#include "cluster/topology/lock_module.h"
#include "lua/scripts/embedded.h"

void kw_script_probe_init(struct kw_script_probe *probe, unsigned slot) {
    *probe = (struct kw_script_probe){.argv = {"EVAL", kw_lua_checks_probe, "1", probe->key}};
    snprintf(probe->key, sizeof(probe->key), "keyway:probe:{%.*s}", (int)KW_SLOT_TAG_LEN, kw_slot_tag(slot));
}

bool kw_script_probe_is_inconclusive(const char *error) {
    static const char *const codes[] = {"MOVED ",   "ASK ",        "TRYAGAIN ", "CLUSTERDOWN ",
                                        "LOADING ", "MASTERDOWN ", "BUSY ",     "NOAUTH "};
    if (strstr(error, "user_script")) return false; /* the node accepted the key, and then the script failed */
    for (size_t i = 0; i < KW_ARRAY_LEN(codes); i++) {
        if (strncmp(error, codes[i], strlen(codes[i])) == 0) return true;
    }
    return kw_module_is_rejection(error);
}

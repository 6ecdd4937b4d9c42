/* Reads and rewrites the record of the banned nodes. An unknown cause counts as a removal. */
#include "meta/state/bans.h"

#include <stdio.h>
#include <string.h>

static const char *const names[] = {[KW_BAN_REPLACED] = "replaced", [KW_BAN_REMOVED] = "removed"};

struct kw_arg kw_bans_record(const struct kw_meta_state *state) {
    return kw_meta_state_value(state, KW_META_CLUSTER, KW_BANS_KEY);
}

enum kw_ban kw_bans_next(struct kw_arg *rest, char id[KW_TOPO_ID_LEN + 1]) {
    if (rest->len == 0) return KW_BAN_NONE;
    struct kw_arg word = kw_arg_cut(rest, ' ');
    snprintf(id, KW_TOPO_ID_LEN + 1, "%.*s", (int)word.len, word.data);
    return kw_arg_equals(kw_arg_cut(rest, ' '), names[KW_BAN_REPLACED]) ? KW_BAN_REPLACED : KW_BAN_REMOVED;
}

enum kw_ban kw_bans_find(struct kw_arg record, const char *id) {
    char other[KW_TOPO_ID_LEN + 1];
    for (enum kw_ban ban; (ban = kw_bans_next(&record, other));) {
        if (strcmp(other, id) == 0) return ban;
    }
    return KW_BAN_NONE;
}

static unsigned count_others(struct kw_arg record, const char *id) {
    char other[KW_TOPO_ID_LEN + 1];
    unsigned count = 0;
    while (kw_bans_next(&record, other)) count += strcmp(other, id) != 0;
    return count;
}

void kw_bans_set(struct kw_str *out, struct kw_arg record, const char *id, enum kw_ban ban) {
    KW_ASSERT(strlen(id) == KW_TOPO_ID_LEN);
    bool needs_room = ban && count_others(record, id) >= KW_BANS_MAX;
    char other[KW_TOPO_ID_LEN + 1];
    for (enum kw_ban other_ban; (other_ban = kw_bans_next(&record, other));) {
        if (strcmp(other, id) == 0) continue;
        if (needs_room && other_ban == KW_BAN_REMOVED) {
            needs_room = false;
            continue;
        }
        kw_str_printf(out, "%s %s ", other, names[other_ban]);
    }
    if (ban) kw_str_printf(out, "%s %s ", id, names[ban]);
}

struct kw_map *kw_bans_drop_removed(struct kw_arg record, const struct kw_map *recorded, struct kw_map *fresh) {
    char id[KW_TOPO_ID_LEN + 1];
    while (kw_bans_next(&record, id)) {
        int index = kw_map_find(fresh, id);
        if (index < 0 || kw_map_find(recorded, id) >= 0) continue;

        struct kw_map *smaller = kw_map_without(fresh, (unsigned)index);
        kw_map_unref(fresh);
        fresh = smaller;
    }
    return fresh;
}

/*
 * Every group but the plain one has the hashes of its keys. A counter would not do, because RENAME, COPY and RESTORE
 * report a key as new when they replace it. The plain keys are the rest, so a large database 0 costs no memory.
 *
 * A group also has its names while it is small. The keys of a larger one are found by walking the whole node, which
 * then costs at most eight times as much as walking them alone.
 *
 * Some keys disappear without an event: another module deletes them, or their slot is lost. The server's number of keys
 * shows that. A scan of the node then builds each set again, next to the old one, while the events update both.
 *
 * Redis 8.8 leaves the slots that a node does not own out of a scan, but counts their keys. Such a scan is repeated.
 */
#include "module/server/key_index.h"

#include "module/lib/key.h"
#include "module/server/api.h"

/* Names are dropped above both of the first limits, and collected again below either of the others. */
enum { DROP_KEYS = 4096, DROP_SHARE = 4, COLLECT_KEYS = 2048, COLLECT_SHARE = 8 };

struct tracked_set {
    struct kw_key_set current, next;
    bool is_dropped; /* `current` is empty, and not maintained */
    bool is_building;
};

static struct group {
    struct tracked_set hashes, names;
    uint64_t version;
} groups[KW_GROUP_COUNT];

static struct {
    long long expected_keys; /* on the node, according to the events */
    long long tolerance;     /* by how much that may be too high although every set is correct */
    bool needs_repair;
    bool may_lack_keys, scan_finds_them;
    rm_cursor *scan;  /* NULL unless sets are being built */
    size_t seen_keys; /* those that the scan has found, or that were added since it began */
    long long scan_count;
} state;

unsigned kw_key_index_group_of(struct kw_text name) {
    if (name.len == 0) return KW_GROUP_PLAIN;
    if (name.data[0] == '{') return (unsigned)kw_key_database(name);
    if (name.data[0] == '<' && kw_key_is_in_spread_database(name))
        return KW_GROUP_SPREAD + (unsigned)kw_key_database(name);
    return name.data[0] == 'k' && kw_key_is_internal(name) ? KW_GROUP_INTERNAL : KW_GROUP_PLAIN;
}

static size_t node_size(void) {
    return (size_t)rm.DbSize(kw_context);
}

static void drop(struct tracked_set *set) {
    kw_key_set_clear(&set->current);
    kw_key_set_clear(&set->next);
    set->is_dropped = true;
    set->is_building = false;
}

/* ---- Changes */

static bool is_too_large(const struct kw_key_set *names) {
    return names->count > DROP_KEYS && names->count * DROP_SHARE > node_size();
}

static bool has_any_set(const struct group *group) {
    return group != &groups[KW_GROUP_PLAIN] || !group->names.is_dropped || group->names.is_building;
}

/* Returns false if the set shows that the change has been reported before. */
static bool update(struct tracked_set *set, typeof(kw_key_set_add) *change, struct kw_text name, uint64_t hash) {
    if (set->is_building) (void)change(&set->next, name, hash);
    return set->is_dropped || change(&set->current, name, hash);
}

/* Returns true if the node's number of keys has changed, as far as the index can tell. */
static bool update_group(struct group *group, typeof(kw_key_set_add) *change, struct kw_text name) {
    group->version++;
    if (!has_any_set(group)) return true;
    uint64_t hash = kw_text_hash64(name);
    group->names.current.has_names = group->names.next.has_names = true;
    bool is_news = update(&group->names, change, name, hash);
    return group == &groups[KW_GROUP_PLAIN] ? is_news : update(&group->hashes, change, name, hash);
}

void kw_key_index_add(struct kw_text name) {
    struct group *group = &groups[kw_key_index_group_of(name)];
    state.expected_keys += update_group(group, kw_key_set_add, name);
    state.seen_keys++;
    if (is_too_large(&group->names.current) || is_too_large(&group->names.next)) drop(&group->names);
}

void kw_key_index_remove(struct kw_text name) {
    if (!update_group(&groups[kw_key_index_group_of(name)], kw_key_set_remove, name)) return;
    /* Without its name, a key that is reported twice looks like one that the server has yet to delete. */
    bool is_unnamed = groups[KW_GROUP_PLAIN].names.is_dropped && kw_key_index_group_of(name) == KW_GROUP_PLAIN;
    if (is_unnamed && state.expected_keys <= (long long)node_size())
        state.tolerance++;
    else
        state.expected_keys--;
}

void kw_key_index_note_replacement(void) {
    state.tolerance += groups[KW_GROUP_PLAIN].names.is_dropped;
}

void kw_key_index_touch(struct kw_text name) {
    groups[kw_key_index_group_of(name)].version++;
}

static void stop_scan(void) {
    if (state.scan) rm.ScanCursorDestroy(state.scan);
    state.scan = NULL;
}

void kw_key_index_clear(void) {
    stop_scan();
    for (struct group *group = groups; group < groups + KW_GROUP_COUNT; group++) {
        drop(&group->hashes);
        drop(&group->names);
        group->hashes.is_dropped = group->names.is_dropped = false;
        group->version++;
    }
    state.expected_keys = state.tolerance = 0;
    state.needs_repair = state.may_lack_keys = false;
}

/* A missing name would hide its key from KEYS and FLUSHDB, so the names go at once. */
void kw_key_index_distrust(void) {
    for (struct group *group = groups; group < groups + KW_GROUP_COUNT; group++) drop(&group->names);
    state.needs_repair = state.may_lack_keys = true;
    state.scan_finds_them = false;
}

/* ---- Scans */

/* If the node has only unnamed keys of database 0, no set can be outdated, however many of them have disappeared. */
static bool tracks_clients_keys(void) {
    uint32_t numbered = ~(1U << KW_GROUP_PLAIN | 1U << KW_GROUP_INTERNAL);
    return !groups[KW_GROUP_PLAIN].names.is_dropped || kw_key_index_count(numbered) > 0;
}

static void check_size(void) {
    long long size = (long long)node_size(), missing = state.expected_keys - size;
    if (missing < 0) kw_key_index_distrust();
    if (missing > state.tolerance && tracks_clients_keys()) state.needs_repair = true;
    state.expected_keys = size;
    state.tolerance = 0;
}

static bool deserves_names(unsigned group) {
    size_t count = kw_key_index_count(1U << group);
    return count <= COLLECT_KEYS || count * COLLECT_SHARE <= node_size();
}

static void start_scan(void) {
    bool is_needed = state.needs_repair;
    for (unsigned i = 0; i < KW_GROUP_COUNT; i++) {
        struct tracked_set *names = &groups[i].names;
        bool is_known_empty = i != KW_GROUP_PLAIN && !state.needs_repair && groups[i].hashes.current.count == 0;
        if (is_known_empty) names->is_dropped = false;
        groups[i].hashes.is_building = state.needs_repair && i != KW_GROUP_PLAIN;
        names->is_building = names->is_dropped ? deserves_names(i) : state.needs_repair;
        names->next.has_names = true;
        is_needed |= names->is_building;
    }
    state.scan_finds_them = state.needs_repair;
    state.needs_repair = false;
    if (!is_needed) return;
    state.scan = rm.ScanCursorCreate();
    state.seen_keys = 0;
    state.scan_count++;
}

static void on_scanned(rm_context *context KW_UNUSED, rm_string *key, rm_key *value KW_UNUSED, void *work) {
    ++*(size_t *)work;
    state.seen_keys++;
    struct kw_text name;
    name.data = rm.StringPtrLen(key, &name.len);
    struct group *group = &groups[kw_key_index_group_of(name)];
    if (group->hashes.is_building) (void)kw_key_set_add(&group->hashes.next, name, kw_text_hash64(name));
    if (!group->names.is_building) return;
    (void)kw_key_set_add(&group->names.next, name, kw_text_hash64(name));
    if (is_too_large(&group->names.next)) drop(&group->names);
}

static void finish_building(struct tracked_set *set) {
    if (!set->is_building) return;
    kw_key_set_clear(&set->current);
    *set = (struct tracked_set){.current = set->next};
}

static void discard_scan(void) {
    for (struct group *group = groups; group < groups + KW_GROUP_COUNT; group++) {
        kw_key_set_clear(&group->hashes.next);
        group->hashes.is_building = false;
    }
    kw_key_index_distrust();
}

static void continue_scan(size_t budget) {
    for (size_t work = 0; rm.Scan(kw_context, state.scan, on_scanned, &work);)
        if (++work >= budget) return;

    stop_scan();
    if (state.seen_keys < node_size()) discard_scan();
    if (state.scan_finds_them) state.may_lack_keys = false;
    for (struct group *group = groups; group < groups + KW_GROUP_COUNT; group++) {
        finish_building(&group->hashes);
        finish_building(&group->names);
    }
}

void kw_key_index_maintain(size_t budget) {
    check_size();
    if (!state.scan) start_scan();
    if (state.scan && budget > 0) continue_scan(budget);
}

/* ---- Queries */

bool kw_key_index_is_complete(void) {
    return !state.may_lack_keys && state.expected_keys >= (long long)node_size();
}

static size_t count_hashes(uint32_t mask) {
    size_t count = 0;
    for (; mask; mask &= mask - 1) count += groups[__builtin_ctz(mask)].hashes.current.count;
    return count;
}

size_t kw_key_index_count(uint32_t mask) {
    if (!(mask >> KW_GROUP_PLAIN & 1)) return count_hashes(mask);
    size_t all = node_size(), others = count_hashes(~mask);
    return all > others ? all - others : 0;
}

const struct kw_key_set *kw_key_index_names(unsigned group) {
    return groups[group].names.is_dropped ? NULL : &groups[group].names.current;
}

bool kw_key_index_is_collecting(uint32_t mask) {
    for (unsigned i = 0; i < KW_GROUP_COUNT; i++)
        if (mask >> i & 1 && groups[i].names.is_dropped && groups[i].names.is_building) return true;
    return false;
}

uint64_t kw_key_index_version(unsigned group) {
    return groups[group].version;
}

long long kw_key_index_scan_count(void) {
    return state.scan_count;
}

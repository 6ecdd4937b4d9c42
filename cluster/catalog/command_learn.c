/*
 * Learned commands: those of modules and newer servers, which nodes report at start. Each unknown command of a COMMAND
 * reply is copied into one allocation and published.
 *
 * Readers take no lock. Entries never change, and a place of the index is filled once, with a release store. Threads
 * that add commands share a mutex. Entries are never freed, so their number is limited (KW_COMMAND_LEARNED_MAX), and so
 * are their texts, which a node chose.
 */
#include <pthread.h>
#include <stdatomic.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/error.h"
#include "cluster/catalog/command_internal.h"
#include "cluster/redis_reply.h"

enum {
    INDEX_BITS = 13,
    INDEX_SIZE = 1 << INDEX_BITS, /* twice KW_COMMAND_LEARNED_MAX */
    NAME_MAX_BYTES = 128,
    TEXT_MAX_BYTES = 512,
    LIST_MAX = 64,          /* key specs, or tips, of one command */
    POSITION_MAX = 1 << 20, /* largest number in a key spec */
    SUBCOMMANDS_MAX = 1024, /* of one container */
};

static const uint64_t multiplier = 0x9e3779b97f4a7c15ULL;

static pthread_mutex_t learn_lock = PTHREAD_MUTEX_INITIALIZER;
static _Atomic(const struct kw_command *) learned[KW_COMMAND_LEARNED_MAX];
static atomic_uint learned_count;
static _Atomic uint16_t learned_index[INDEX_SIZE]; /* index in learned[] + 1; 0: empty */
static _Atomic(const char *) learned_categories[KW_ACL_CATEGORIES_MAX - KW_ACL_BITS]; /* filled in order */

/* ---- Lookup. */

const char *kw_command_learned_category(unsigned n) {
    if (n >= KW_ARRAY_LEN(learned_categories)) return NULL;
    return atomic_load_explicit(&learned_categories[n], memory_order_acquire);
}

unsigned kw_command_learned_count(void) {
    return atomic_load_explicit(&learned_count, memory_order_acquire);
}

const struct kw_command *kw_command_learned_at(unsigned n) {
    return n < kw_command_learned_count() ? atomic_load_explicit(&learned[n], memory_order_acquire) : NULL;
}

static size_t first_place(const char *own_name, size_t len, unsigned scope) {
    return (size_t)(kw_name_hash(kw_name_words(own_name, len), len, scope, multiplier) >> (64 - INDEX_BITS));
}

const struct kw_command *kw_command_learned_find(const char *name, size_t len, unsigned scope) {
    if (KW_LIKELY(kw_command_learned_count() == 0)) return NULL;
    for (size_t at = first_place(name, len, scope);; at = (at + 1) % INDEX_SIZE) {
        unsigned n = atomic_load_explicit(&learned_index[at], memory_order_acquire);
        if (n == 0) return NULL;
        const struct kw_command *cmd = atomic_load_explicit(&learned[n - 1], memory_order_acquire);
        size_t own_len;
        const char *own = kw_command_own_name(cmd, &own_len);
        unsigned own_scope = cmd->parent ? cmd->parent->id + 1 : 0;
        if (own_scope == scope && own_len == len && strncasecmp(own, name, len) == 0) return cmd;
    }
}

/* The caller holds the lock, and there is room. */
static void publish(const struct kw_command *cmd) {
    unsigned n = cmd->id - kw_command_table_count();
    size_t len;
    const char *own = kw_command_own_name(cmd, &len);
    size_t at = first_place(own, len, cmd->parent ? cmd->parent->id + 1 : 0);
    while (atomic_load_explicit(&learned_index[at], memory_order_relaxed)) at = (at + 1) % INDEX_SIZE;
    atomic_store_explicit(&learned[n], cmd, memory_order_release);
    atomic_store_explicit(&learned_count, n + 1, memory_order_release);
    atomic_store_explicit(&learned_index[at], (uint16_t)(n + 1), memory_order_release);
}

/* ---- Checks. A malformed report of a node must not lead the extraction of keys astray. */

static bool name_ok(const char *name, size_t len) {
    return len > 0 && len <= NAME_MAX_BYTES && kw_arg_is_visible(&(struct kw_arg){name, len});
}

static bool position_ok(int value) {
    return value >= -POSITION_MAX && value <= POSITION_MAX;
}

static bool text_ok(const char *text) {
    return !text || strnlen(text, TEXT_MAX_BYTES + 1) <= TEXT_MAX_BYTES;
}

static bool spec_ok(const struct kw_key_spec *spec) {
    for (int i = 0; i < 3; i++) {
        if (!position_ok(spec->numbers[i])) return false;
    }
    if (!position_ok(spec->begin_at) || !text_ok(spec->notes) || !text_ok(spec->keyword)) return false;
    if (spec->begin == KW_BEGIN_INDEX && spec->begin_at < 1) return false;
    if (spec->begin == KW_BEGIN_KEYWORD && (!spec->keyword || spec->begin_at == 0)) return false;
    if (spec->find == KW_FIND_RANGE) return spec->range.step >= 1 && spec->range.limit >= 0;
    if (spec->find == KW_FIND_KEYNUM) {
        return spec->keynum.step >= 1 && spec->keynum.count_at >= 0 && spec->keynum.first >= 1;
    }
    return true;
}

static bool learned_ok(const struct kw_command_learned *what) {
    if (!name_ok(what->name, what->name_len) || what->arity == 0 || !position_ok(what->arity)) return false;
    if (!position_ok(what->first_key) || !position_ok(what->last_key) || !position_ok(what->key_step)) return false;
    if (what->first_key < 0 || (what->first_key > 0 && what->key_step < 1)) return false;
    if (what->key_spec_count > LIST_MAX || what->tip_count > LIST_MAX) return false;
    for (unsigned i = 0; i < what->key_spec_count; i++) {
        if (!spec_ok(&what->key_specs[i])) return false;
    }
    for (unsigned i = 0; i < what->tip_count; i++) {
        if (!what->tips[i] || !text_ok(what->tips[i])) return false;
    }
    return true;
}

/* Whether first_key, last_key and key_step give all keys, and the arity guarantees that there is a first one. */
static bool is_simple(const struct kw_command_learned *what) {
    if ((what->arity < 0 ? -what->arity : what->arity) <= what->first_key) return false;
    if (what->first_key == 0 || (what->flags & KW_CMD_MOVABLEKEYS) || what->key_spec_count > 1) return false;
    if (what->key_spec_count == 0) return true;
    const struct kw_key_spec *spec = &what->key_specs[0];
    if (spec->begin != KW_BEGIN_INDEX || spec->find != KW_FIND_RANGE || spec->range.limit) return false;
    if (spec->flags & (KW_KEY_NOT_KEY | KW_KEY_INCOMPLETE)) return false;
    int last = spec->range.last < 0 ? spec->range.last : spec->begin_at + spec->range.last;
    return spec->begin_at == what->first_key && last == what->last_key && spec->range.step == what->key_step;
}

/* ---- Policies, which are among the tips. */

static const char *const request_names[] = {"default", "all_nodes", "all_shards", "multi_shard", "special"};
static const char *const response_names[] = {"default",         "one_succeeded",  "all_succeeded",
                                             "agg_logical_and", "agg_logical_or", "agg_min",
                                             "agg_max",         "agg_sum",        "special"};

static unsigned policy(const struct kw_command_learned *what, const char *prefix, const char *const *names,
                       unsigned count) {
    size_t prefix_len = strlen(prefix);
    for (unsigned i = 0; i < what->tip_count; i++) {
        if (strncmp(what->tips[i], prefix, prefix_len) != 0) continue;
        for (unsigned n = 0; n < count; n++) {
            if (strcmp(what->tips[i] + prefix_len, names[n]) == 0) return n;
        }
    }
    return 0;
}

/* ---- One allocation for the command, how it is served, its key specs, its tips and all texts. */

static char *copy_text(char **room, const char *text) {
    if (!text) return NULL;
    size_t size = strlen(text) + 1;
    char *copy = memcpy(*room, text, size);
    *room += size;
    return copy;
}

static size_t text_size(const char *text) {
    return text ? strlen(text) + 1 : 0;
}

static struct kw_command *new_entry(const struct kw_command_learned *what, const struct kw_command *parent) {
    size_t size = sizeof(struct kw_command) + sizeof(struct kw_serving) +
                  what->key_spec_count * sizeof(struct kw_key_spec) + what->tip_count * sizeof(char *) +
                  what->name_len + 1;
    for (unsigned i = 0; i < what->key_spec_count; i++) {
        size += text_size(what->key_specs[i].keyword) + text_size(what->key_specs[i].notes);
    }
    for (unsigned i = 0; i < what->tip_count; i++) size += text_size(what->tips[i]);
    struct kw_command *cmd = kw_calloc_try(1, size);
    if (!cmd) return NULL;
    struct kw_serving *serving = (struct kw_serving *)(cmd + 1);
    struct kw_key_spec *specs = (struct kw_key_spec *)(serving + 1);
    const char **tips = (const char **)(specs + what->key_spec_count);
    char *room = (char *)(tips + what->tip_count);
    char *name = room;
    for (size_t i = 0; i < what->name_len; i++) {
        char c = what->name[i];
        *room++ = (char)(c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : c);
    }
    room++;
    for (unsigned i = 0; i < what->key_spec_count; i++) {
        specs[i] = what->key_specs[i];
        specs[i].keyword = copy_text(&room, what->key_specs[i].keyword);
        specs[i].notes = copy_text(&room, what->key_specs[i].notes);
    }
    for (unsigned i = 0; i < what->tip_count; i++) tips[i] = copy_text(&room, what->tips[i]);
    *cmd = (struct kw_command){
        .name = name,
        .name_len = (unsigned)what->name_len,
        .id = kw_command_table_count() + kw_command_learned_count(),
        .arity = what->arity,
        .arity_newer = what->arity,
        .flags = what->flags,
        .acl_categories = what->acl_categories,
        .first_key = what->first_key,
        .last_key = what->first_key ? what->last_key : 0,
        .key_step = what->first_key ? what->key_step : 0,
        .keys_simple = is_simple(what),
        .extractor = KW_EXTRACT_NONE,
        .origin = KW_COMMAND_LEARNED,
        .key_specs = specs,
        .key_spec_count = what->key_spec_count,
        .tips = tips,
        .tip_count = what->tip_count,
        .request_policy = policy(what, "request_policy:", request_names, KW_ARRAY_LEN(request_names)),
        .response_policy = policy(what, "response_policy:", response_names, KW_ARRAY_LEN(response_names)),
        .container = what->container && !parent,
        .parent = parent,
        .serving = serving,
    };
    *serving = kw_declared_serving(cmd);
    cmd->traits = serving->traits | (parent ? parent->traits : 0);
    return cmd;
}

/* The caller holds the lock. */
static int add(const struct kw_command_learned *what) {
    const struct kw_command *parent = NULL;
    const char *bar = memchr(what->name, '|', what->name_len);
    if (bar) {
        size_t container_len = (size_t)(bar - what->name);
        parent = kw_command_lookup(what->name, container_len);
        if (!parent || !parent->container || container_len + 1 == what->name_len) return KW_EINVALID;
    }
    const struct kw_command *known = kw_command_by_full_name(what->name, what->name_len);
    if (known) {
        kw_command_note_reported(known, what->acl_categories);
        return 0;
    }
    if (kw_command_learned_count() == KW_COMMAND_LEARNED_MAX) return KW_ELIMIT;
    struct kw_command *cmd = new_entry(what, parent);
    if (!cmd) return KW_ENOMEM;
    publish(cmd);
    return 1;
}

bool kw_command_is_hidden(const char *name, size_t len) {
    return len >= 3 && strncasecmp(name, "kw.", 3) == 0;
}

int kw_command_learn(const struct kw_command_learned *what) {
    if (!learned_ok(what)) return KW_EINVALID;
    if (kw_command_is_hidden(what->name, what->name_len)) return 0;
    pthread_mutex_lock(&learn_lock);
    int result = add(what);
    pthread_mutex_unlock(&learn_lock);
    return result;
}

/* ---- Reading a node's reply. */

static int int_of(const redisReply *reply) {
    if (!reply || reply->type != REDIS_REPLY_INTEGER) return 0;
    /* learned_ok() refuses this value. */
    if (reply->integer > POSITION_MAX || reply->integer < -POSITION_MAX) return POSITION_MAX + 1;
    return (int)reply->integer;
}

/* The bits of the names in a list. Unknown names are ignored. */
static uint64_t bits_of(const redisReply *list, const char *const *names, unsigned count) {
    uint64_t bits = 0;
    for (size_t i = 0; kw_redis_is(list, REDIS_REPLY_ARRAY) && i < list->elements; i++) {
        for (unsigned n = 0; n < count; n++) {
            if (names[n] && kw_redis_text_is(list->element[i], names[n])) bits |= 1ULL << n;
        }
    }
    return bits;
}

/* Returns the bit number of an ACL category, and adds the category if it is new. Negative if there is no room. */
static int learn_category(const char *name, size_t len) {
    pthread_mutex_lock(&learn_lock);
    int bit = kw_command_acl_category_find(name, len);
    for (unsigned n = 0; bit < 0 && n < KW_ARRAY_LEN(learned_categories); n++) {
        if (kw_command_learned_category(n)) continue;
        atomic_store_explicit(&learned_categories[n], kw_strndup(name, len), memory_order_release);
        bit = KW_ACL_BITS + (int)n;
    }
    pthread_mutex_unlock(&learn_lock);
    return bit;
}

/* The bits of a list such as "@read", "@array". */
static uint64_t categories_of(const redisReply *list) {
    uint64_t bits = 0;
    for (size_t i = 0; kw_redis_is(list, REDIS_REPLY_ARRAY) && i < list->elements; i++) {
        const redisReply *word = list->element[i];
        if (!kw_redis_text(word) || word->str[0] != '@' || !name_ok(word->str + 1, word->len - 1)) continue;
        int bit = learn_category(word->str + 1, word->len - 1);
        if (bit >= 0) bits |= 1ULL << bit;
    }
    return bits;
}

#define X(name, text) text,
static const char *const command_flag_names[] = {KW_COMMAND_FLAG_MAP(X)};
static const char *const key_flag_names[] = {KW_KEY_FLAG_MAP(X)};
#undef X

/* Reads a key spec. A part that it does not understand stays "unknown", and no keys are found by it. */
static struct kw_key_spec spec_of(const redisReply *map) {
    const redisReply *begin = kw_redis_map_get(map, "begin_search"), *start = kw_redis_map_get(begin, "spec");
    const redisReply *find = kw_redis_map_get(map, "find_keys"), *how = kw_redis_map_get(find, "spec");
    struct kw_key_spec spec = {
        .flags = (unsigned)bits_of(kw_redis_map_get(map, "flags"), key_flag_names, KW_ARRAY_LEN(key_flag_names)),
        .notes = kw_redis_text(kw_redis_map_get(map, "notes")),
    };
    if (kw_redis_text_is(kw_redis_map_get(begin, "type"), "index")) {
        spec.begin = KW_BEGIN_INDEX;
        spec.begin_at = int_of(kw_redis_map_get(start, "index"));
    } else if (kw_redis_text_is(kw_redis_map_get(begin, "type"), "keyword")) {
        spec.begin = KW_BEGIN_KEYWORD;
        spec.begin_at = int_of(kw_redis_map_get(start, "startfrom"));
        spec.keyword = kw_redis_text(kw_redis_map_get(start, "keyword"));
    }
    if (kw_redis_text_is(kw_redis_map_get(find, "type"), "range")) {
        spec.find = KW_FIND_RANGE;
        spec.range.last = int_of(kw_redis_map_get(how, "lastkey"));
        spec.range.step = int_of(kw_redis_map_get(how, "keystep"));
        spec.range.limit = int_of(kw_redis_map_get(how, "limit"));
    } else if (kw_redis_text_is(kw_redis_map_get(find, "type"), "keynum")) {
        spec.find = KW_FIND_KEYNUM;
        spec.keynum.count_at = int_of(kw_redis_map_get(how, "keynumidx"));
        spec.keynum.first = int_of(kw_redis_map_get(how, "firstkey"));
        spec.keynum.step = int_of(kw_redis_map_get(how, "keystep"));
    }
    return spec;
}

/* Adds one entry of the reply, without its subcommands. Returns what kw_command_learn() returns. */
static int learn_entry(const redisReply *entry) {
    size_t n = entry->elements;
    struct kw_key_spec specs[LIST_MAX];
    const char *tips[LIST_MAX];
    struct kw_command_learned what = {
        .name = entry->element[0]->str,
        .name_len = entry->element[0]->len,
        .arity = int_of(entry->element[1]),
        .flags = bits_of(entry->element[2], command_flag_names, KW_ARRAY_LEN(command_flag_names)),
        .first_key = int_of(entry->element[3]),
        .last_key = int_of(entry->element[4]),
        .key_step = int_of(entry->element[5]),
        .key_specs = specs,
        .tips = tips,
    };
    if (n > 6) what.acl_categories = categories_of(entry->element[6]);
    for (size_t i = 0;
         n > 7 && kw_redis_is(entry->element[7], REDIS_REPLY_ARRAY) && i < entry->element[7]->elements && i < LIST_MAX;
         i++) {
        if (kw_redis_text(entry->element[7]->element[i])) tips[what.tip_count++] = entry->element[7]->element[i]->str;
    }
    if (n > 8 && kw_redis_is(entry->element[8], REDIS_REPLY_ARRAY)) {
        if (entry->element[8]->elements > LIST_MAX) return KW_EINVALID;
        for (size_t i = 0; i < entry->element[8]->elements; i++) {
            specs[what.key_spec_count++] = spec_of(entry->element[8]->element[i]);
        }
    }
    what.container = n > 9 && kw_redis_is(entry->element[9], REDIS_REPLY_ARRAY) && entry->element[9]->elements > 0;
    return kw_command_learn(&what);
}

/*
 * Adds an entry and its subcommands, which have depth 1, and counts those that are new. Returns 0, or the error that
 * ends the walk.
 */
static int walk_entry(const redisReply *entry, int depth, int *added) {
    if (!kw_redis_is(entry, REDIS_REPLY_ARRAY) || entry->elements < 6 || !kw_redis_text(entry->element[0])) return 0;
    int result = learn_entry(entry);
    if (result == KW_ENOMEM || result == KW_ELIMIT) return result;
    if (result > 0) ++*added;
    if (depth > 0 || entry->elements < 10 || !kw_redis_is(entry->element[9], REDIS_REPLY_ARRAY)) return 0;
    const redisReply *subs = entry->element[9];
    for (size_t i = 0; i < subs->elements && i < SUBCOMMANDS_MAX; i++) {
        int failed = walk_entry(subs->element[i], depth + 1, added);
        if (failed) return failed;
    }
    return 0;
}

int kw_command_learn_reply(const struct redisReply *reply) {
    if (!kw_redis_is(reply, REDIS_REPLY_ARRAY)) return KW_EPROTOCOL;
    int added = 0;
    for (size_t i = 0; i < reply->elements; i++) {
        int failed = walk_entry(reply->element[i], 0, &added);
        if (failed) return failed;
    }
    return added;
}

/*
 * A command reads the names in the index (server/key_index.h) if that has them. Otherwise, the database is a large part
 * of the node, and the command filters the reply of the server's own.
 */
#include "module/keyspace/listing.h"

#include <stdio.h>

#include "base/database_selector.h"
#include "base/database_tags.h"
#include "base/glob.h"
#include "module/keyspace/slot_cursor.h"
#include "module/lease/fence.h"
#include "module/lib/builder.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/key_index.h"

enum { TICK_BUDGET = 25000, COMMAND_BUDGET = 125000 }; /* keys, for a scan that the index needs */
enum { DEFAULT_COUNT = 10, MAX_COUNT_FACTOR = 8, RANDOM_ATTEMPTS = 200, SEARCH_PAGE_KEYS = 1000 };
enum { EXACT_EXPIRY_KEYS = 1000, EXPIRY_SAMPLE_KEYS = 128, EXPIRY_SAMPLE_MS = 1000 };

/*
 * The lowest bit of a cursor is set if the rest is a position in the index: a group, and a cursor of its set.
 * Otherwise, the rest is the server's cursor, which only this process understands.
 */
enum { GROUP_BITS = 5 };

static struct {
    bool (*is_hidden)(struct kw_text name);
    long long (*count_hidden)(void);
} families;
static uint64_t process_number;

/* One command. */
struct query {
    rm_context *context;
    uint32_t groups;
    struct kw_text pattern, type; /* missing if any will do */
    struct kw_arena arena;
    struct kw_builder found; /* names */
    size_t examined;
};

void kw_listing_init(bool (*is_hidden)(struct kw_text name), long long (*count_hidden)(void)) {
    families.is_hidden = is_hidden;
    families.count_hidden = count_hidden;
    rm.GetRandomBytes((unsigned char *)&process_number, sizeof(process_number));
    process_number = 1 + process_number % (KW_SLOT_CURSOR_PROCESSES - 1);
}

/* ---- Selectors */

/* Returns the selected groups, or 0 if the text is not a selector. */
static uint32_t parse_selector(struct kw_text text) {
    if (!kw_text_skip(&text, KW_DATABASE_SELECTOR)) return 0;
    bool has_internal = kw_text_skip(&text, "+"), is_rest = has_internal || kw_text_skip(&text, "!");
    uint32_t named = 0;
    for (; text.len > 0; text = kw_text_from(text, 1))
        if (text.data[0] == '{' || text.data[0] == '<') named |= 1U << kw_key_index_group_of(text);
    named &= ~(1U << KW_GROUP_PLAIN);
    if (!is_rest) return named & -named;
    return has_internal ? ~named : ~named & ~(1U << KW_GROUP_INTERNAL);
}

static bool is_slot_group(unsigned group) {
    return group >= 1 && group <= KW_LAST_DATABASE;
}

static unsigned first_group(const struct query *q) {
    return (unsigned)__builtin_ctz(q->groups);
}

/* A server hides the slots that it only stores, as during an atomic import. */
static bool is_served(unsigned group) {
    return !is_slot_group(group) || kw_atomic_migration_slot_is_served(kw_database_tags_of(group)->slot);
}

void kw_listing_filter(rm_command *command) {
    struct kw_text name = kw_argument(command, 0);
    int argc = rm.CommandFilterArgsCount(command);
    if (kw_key_is_selected_listing(name, argc, kw_argument(command, argc - 1))) {
        char own[sizeof("KW.RANDOMKEY")];
        int length = snprintf(own, sizeof(own), "KW.%.*s", (int)name.len, name.data);
        kw_argument_replace(command, 0, (struct kw_text){own, (size_t)length});
    } else if (name.len > 3 && kw_key_is_listing(kw_text_from(name, 3)) && kw_context_is_in_script()) {
        kw_argument_replace(command, 0, KW_TEXT("KW.RESERVE")); /* no script can call it */
    }
}

/* The server has checked the user's permissions only for the module's command. */
static bool may_run(rm_context *context, const char *command) {
    if (kw_server_call_is_running) return true;
    rm_string *user_name = rm.GetCurrentUserName(context);
    rm_string *name = kw_string_new((struct kw_text){command, strlen(command)});
    int arity = strcmp(command, "keys") == 0 || strcmp(command, "scan") == 0 ? 2 : 1; /* newer servers check it */
    rm_user *user = rm.GetModuleUserFromUserName(user_name);
    bool is_allowed = user && rm.ACLCheckCommandPermissions(user, (rm_string *[]){name, name}, arity) == RM_OK;
    if (user) rm.FreeModuleUser(user);
    rm.FreeString(NULL, name);
    rm.FreeString(context, user_name);
    return is_allowed;
}

/* Returns false after replying with an error. */
static bool start_query(struct query *q, rm_context *context, const char *command, rm_string *selector) {
    *q = (struct query){.context = context, .groups = parse_selector(kw_text_of(selector)), .found.arena = &q->arena};
    char denial[sizeof("NOPERM this user has no permissions to run the 'randomkey' command")];
    if (!q->groups) {
        rm.ReplyWithError(context, "ERR syntax error");
        return false;
    }
    if (!may_run(context, command)) {
        (void)snprintf(denial, sizeof(denial), "NOPERM this user has no permissions to run the '%s' command", command);
        rm.ReplyWithError(context, denial);
        return false;
    }
    kw_key_index_maintain(0);
    return true;
}

/* ---- Finding names */

static bool has_names(uint32_t groups) {
    for (; groups; groups &= groups - 1)
        if (!kw_key_index_names((unsigned)__builtin_ctz(groups))) return false;
    return true;
}

/*
 * The server's own command is cheaper for most of a node's keys. A database in one slot still prefers the index, whose
 * cursors survive a failover. A walk of the node is better spent on collecting the names, if they are due.
 */
static bool should_use_index(const struct query *q, size_t budget) {
    bool is_most = 2 * kw_key_index_count(q->groups) > rm.DbSize(q->context);
    if (is_most && !is_slot_group(first_group(q))) return false;
    if (kw_key_index_is_collecting(q->groups)) kw_key_index_maintain(budget);
    return has_names(q->groups);
}

/* Only a lookup for writing is not counted as a hit or a miss. It deletes a key that has expired. */
static rm_key *open_key(const struct query *q, struct kw_text name) {
    rm_string *string = kw_string_new(name);
    rm_key *key = rm.OpenKey(q->context, string, RM_OPEN_READ | RM_OPEN_WRITE | RM_OPEN_NO_TOUCH);
    rm.FreeString(NULL, string);
    return key;
}

static bool exists(const struct query *q, struct kw_text name) {
    if (!kw_atomic_migration_slot_is_served(kw_key_slot(name))) return false;
    rm_key *key = open_key(q, name);
    bool is_there = rm.KeyType(key) != RM_TYPE_EMPTY;
    rm.CloseKey(key);
    return is_there;
}

/* Runs a command of the server that the filter has already admitted. Free the result with rm.FreeCallReply(). */
static rm_reply *call(const struct query *q, const char *command, struct kw_text_list args) {
    rm_string *strings[8];
    for (size_t i = 0; i < args.count; i++) strings[i] = kw_string_new(args.items[i]);
    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running = true;
    rm_reply *reply = rm.Call(q->context, command, "Ev", strings, args.count);
    kw_server_call_is_running = was_calling;
    for (size_t i = 0; i < args.count; i++) rm.FreeString(NULL, strings[i]);
    return reply;
}

static bool has_type(struct query *q, struct kw_text name) {
    struct kw_text reply = kw_server_call_copy(&q->arena, call(q, "TYPE", KW_LIST(name)));
    struct kw_text type = kw_reply_head(reply).text;
    return type.len == q->type.len && strncasecmp(type.data, q->type.data, type.len) == 0;
}

static void collect_if_matching(struct kw_text name, void *data) {
    struct query *q = data;
    bool matches_all = !q->pattern.data || kw_text_is(q->pattern, "*"); /* also the empty name */
    q->examined++;
    if (matches_all || kw_glob_match(q->pattern.data, q->pattern.len, name.data, name.len, false))
        kw_builder_push(&q->found, kw_arena_copy(&q->arena, name));
}

/* Adds the keys among about `count` names of the index, and returns the next position. The first and the last are 0. */
static uint64_t scan_index(struct query *q, uint64_t position, size_t count) {
    unsigned group = position % KW_GROUP_COUNT;
    uint32_t cursor = (uint32_t)(position >> GROUP_BITS);
    for (q->examined = 0; group < KW_GROUP_COUNT; group++, cursor = 0) {
        const struct kw_key_set *names = q->groups >> group & 1 ? kw_key_index_names(group) : NULL;
        if (!names || names->count == 0) continue;
        if (q->examined >= count) break;
        do cursor = kw_key_set_scan(names, cursor, collect_if_matching, q);
        while (cursor && q->examined < count);
        if (cursor) break;
    }

    /* A lookup can change the index, so these come last. */
    struct kw_text_list candidates = kw_builder_list(&q->found);
    q->found = (struct kw_builder){.arena = &q->arena};
    for (size_t i = 0; i < candidates.count; i++) {
        struct kw_text name = candidates.items[i];
        if (exists(q, name) && (!q->type.data || has_type(q, name))) kw_builder_push(&q->found, name);
    }
    return group < KW_GROUP_COUNT ? (uint64_t)cursor << GROUP_BITS | group : 0;
}

static bool is_selected(const struct query *q, struct kw_text name) {
    return q->groups >> kw_key_index_group_of(name) & 1;
}

/* Adds the keys in a page of the server's SCAN, and sets the next cursor. Returns an error, or a missing text. */
static struct kw_text scan_node(struct query *q, uint64_t *cursor, size_t count) {
    struct kw_text args[7] = {kw_arena_integer(&q->arena, (long long)*cursor), KW_TEXT("COUNT"),
                              kw_arena_integer(&q->arena, (long long)count)};
    size_t argc = 3;
    if (q->pattern.data) args[argc++] = KW_TEXT("MATCH"), args[argc++] = q->pattern;
    if (q->type.data) args[argc++] = KW_TEXT("TYPE"), args[argc++] = q->type;
    struct kw_text reply = kw_server_call_copy(&q->arena, call(q, "SCAN", (struct kw_text_list){args, argc}));
    if (kw_reply_is_error(reply)) return kw_arena_copy(&q->arena, kw_reply_head(reply).text);

    struct kw_reply_token header;
    struct kw_text text;
    if (!kw_reply_read_token(&reply, &header) || !kw_reply_read_bulk(&reply, &text) ||
        !kw_text_to_number(text, INT64_MAX, cursor) || !kw_reply_read_token(&reply, &header))
        return KW_TEXT("ERR Cannot list the keys, because SCAN has failed");
    while (kw_reply_read_bulk(&reply, &text))
        if (is_selected(q, text)) kw_builder_push(&q->found, text);
    return (struct kw_text){0};
}

static void reply_with_names(const struct query *q) {
    struct kw_text_list names = kw_builder_list(&q->found);
    rm.ReplyWithArray(q->context, (long)names.count);
    for (size_t i = 0; i < names.count; i++)
        rm.ReplyWithStringBuffer(q->context, names.items[i].data, names.items[i].len);
}

/* ---- KEYS */

static void reply_with_node_keys(const struct query *q) {
    rm_reply *reply = call(q, "KEYS", KW_LIST(q->pattern));
    struct kw_text rest = kw_server_call_peek(reply), name;
    struct kw_reply_token header;
    if (kw_reply_read_token(&rest, &header) && header.type == '*') {
        long count = 0;
        rm.ReplyWithArray(q->context, RM_POSTPONED_LENGTH);
        while (kw_reply_read_bulk(&rest, &name)) {
            if (!is_selected(q, name)) continue;
            rm.ReplyWithStringBuffer(q->context, name.data, name.len);
            count++;
        }
        rm.ReplySetArrayLength(q->context, count);
    } else {
        rm.ReplyWithError(q->context, "ERR Cannot list the keys, because KEYS has failed");
    }
    if (reply) rm.FreeCallReply(reply);
}

int kw_listing_keys_command(rm_context *context, rm_string **argv, int argc) {
    struct query q;
    if (argc != 3) return rm.WrongArity(context);
    if (!start_query(&q, context, "keys", argv[2])) return RM_OK;
    q.pattern = kw_text_of(argv[1]);
    if (should_use_index(&q, SIZE_MAX)) {
        (void)scan_index(&q, 0, SIZE_MAX);
        reply_with_names(&q);
    } else {
        reply_with_node_keys(&q);
    }
    kw_arena_deinit(&q.arena);
    return RM_OK;
}

/* ---- SCAN */

/* Returns the server's error for invalid options, or NULL. */
static const char *parse_scan_options(struct query *q, rm_string **options, int count, long long *page_size) {
    for (int i = 0; i < count; i += 2) {
        if (i + 1 == count) return "ERR syntax error";
        struct kw_text name = kw_text_of(options[i]), value = kw_text_of(options[i + 1]);
        if (kw_text_is(name, "match"))
            q->pattern = value;
        else if (kw_text_is(name, "type"))
            q->type = value;
        else if (!kw_text_is(name, "count"))
            return "ERR syntax error";
        else if (!kw_text_to_integer(value, page_size))
            return "ERR value is not an integer or out of range";
        if (*page_size < 1) return "ERR syntax error";
    }
    return NULL;
}

/* A position in the index is valid for every process, which is number 0. */
static uint64_t process_of(uint64_t cursor) {
    return cursor & 1 ? 0 : process_number;
}

/* Some servers reject an unknown type. */
static struct kw_text check_type(struct query *q) {
    static const char *const known[] = {"string", "list", "set", "zset", "hash", "stream"};
    bool is_known = !q->type.data;
    for (size_t i = 0; i < KW_ARRAY_LEN(known) && !is_known; i++) is_known = kw_text_is(q->type, known[i]);
    uint64_t cursor = 0;
    struct kw_text error = is_known ? (struct kw_text){0} : scan_node(q, &cursor, 1);
    q->found.len = 0;
    return error;
}

/* Adds a page, and sets the next cursor. Returns an error, or a missing text. */
static struct kw_text scan(struct query *q, uint64_t *cursor, size_t count) {
    bool is_in_index = *cursor & 1;
    if (*cursor == 0 ? should_use_index(q, COMMAND_BUDGET) : is_in_index && has_names(q->groups)) {
        struct kw_text error = check_type(q);
        uint64_t next = scan_index(q, *cursor >> 1, count);
        *cursor = next ? next << 1 | 1 : 0;
        return error;
    }

    /* If the database has outgrown the index, the scan starts over. A page has about `count` of its keys. */
    uint64_t next = is_in_index ? 0 : *cursor >> 1;
    size_t own = kw_key_index_count(q->groups), factor = own ? (rm.DbSize(q->context) + own / 2) / own : SIZE_MAX;
    if (factor > MAX_COUNT_FACTOR) factor = MAX_COUNT_FACTOR;
    struct kw_text error = scan_node(q, &next, count < INT32_MAX ? count * factor : INT32_MAX);
    *cursor = next << 1;
    return error;
}

int kw_listing_scan_command(rm_context *context, rm_string **argv, int argc) {
    struct query q;
    uint64_t cursor = 0;
    long long count = DEFAULT_COUNT;
    if (argc < 3) return rm.WrongArity(context);
    if (!start_query(&q, context, "scan", argv[argc - 1])) return RM_OK;
    if (kw_text_of(argv[1]).len > 0 && !kw_string_to_number(argv[1], UINT64_MAX, &cursor))
        return rm.ReplyWithError(context, "ERR invalid cursor");
    const char *invalid = parse_scan_options(&q, argv + 2, argc - 3, &count);
    if (invalid) return rm.ReplyWithError(context, invalid);

    bool has_one_slot = is_slot_group(first_group(&q));
    if (has_one_slot) cursor = kw_slot_cursor_unwrap(cursor, process_of(cursor));
    struct kw_text error = scan(&q, &cursor, (size_t)count);
    if (has_one_slot) cursor = kw_slot_cursor_wrap(cursor, process_of(cursor));
    if (error.data) {
        rm.ReplyWithError(context, error.data);
    } else {
        struct kw_text next = kw_arena_integer(&q.arena, (long long)cursor);
        rm.ReplyWithArray(context, 2);
        rm.ReplyWithStringBuffer(context, next.data, next.len);
        reply_with_names(&q);
    }
    kw_arena_deinit(&q.arena);
    return RM_OK;
}

/* ---- RANDOMKEY */

/* Returns one of the selected names, which may have no key, or a missing text. */
static struct kw_text pick_name(struct query *q) {
    if (!has_names(q->groups)) {
        rm_string *key = rm.RandomKey(q->context);
        struct kw_text name = key ? kw_arena_copy(&q->arena, kw_text_of(key)) : (struct kw_text){0};
        if (key) rm.FreeString(q->context, key);
        return name.data && is_selected(q, name) ? name : (struct kw_text){0};
    }

    uint64_t random[2];
    size_t total = 0;
    const struct kw_key_set *chosen = NULL;
    rm.GetRandomBytes((unsigned char *)random, sizeof(random));
    for (uint32_t rest = q->groups; rest; rest &= rest - 1) {
        const struct kw_key_set *names = kw_key_index_names((unsigned)__builtin_ctz(rest));
        total += names->count;
        if (names->count > 0 && random[0] % total < names->count) chosen = names; /* reservoir sampling */
    }
    return chosen ? kw_arena_copy(&q->arena, kw_key_set_pick(chosen, random[1])) : (struct kw_text){0};
}

/* Nearly all of the database's keys have expired or are hidden, or its names have yet to be collected. */
static struct kw_text search_visible_key(struct query *q) {
    uint64_t cursor = 0;
    do {
        kw_arena_reset(&q->arena);
        q->found = (struct kw_builder){.arena = &q->arena};
        if (scan(q, &cursor, SEARCH_PAGE_KEYS).data) break;
        struct kw_text_list names = kw_builder_list(&q->found);
        for (size_t i = 0; i < names.count; i++)
            if (!families.is_hidden(names.items[i])) return names.items[i];
    } while (cursor);
    return (struct kw_text){0};
}

static struct kw_text find_random_key(struct query *q) {
    if (kw_key_index_is_collecting(q->groups)) kw_key_index_maintain(COMMAND_BUDGET);
    for (int i = 0; i < RANDOM_ATTEMPTS; i++) {
        bool is_empty = kw_key_index_count(q->groups) == 0 && kw_key_index_is_complete();
        if (is_empty || !is_served(first_group(q))) return (struct kw_text){0};
        struct kw_text name = pick_name(q);
        if (name.data && !families.is_hidden(name) && exists(q, name)) return name;
    }
    return search_visible_key(q);
}

int kw_listing_randomkey_command(rm_context *context, rm_string **argv, int argc) {
    struct query q;
    if (argc != 2) return rm.WrongArity(context);
    if (!start_query(&q, context, "randomkey", argv[1])) return RM_OK;
    struct kw_text name = find_random_key(&q);
    if (name.data)
        rm.ReplyWithStringBuffer(context, name.data, name.len);
    else
        rm.ReplyWithNull(context);
    kw_arena_deinit(&q.arena);
    return RM_OK;
}

/* ---- DBSIZE */

static size_t count_keys(uint32_t groups) {
    size_t count = kw_key_index_count(groups), hidden = (size_t)families.count_hidden();
    if (groups >> KW_GROUP_PLAIN & 1) return count > hidden ? count - hidden : 0;
    return is_served((unsigned)__builtin_ctz(groups)) ? count : 0;
}

/* Returns the share of a numbered database's keys that have a TTL. */
static double sample_expiry(struct query *q) {
    if (count_keys(q->groups) <= EXACT_EXPIRY_KEYS && has_names(q->groups)) {
        (void)scan_index(q, 0, SIZE_MAX);
    } else {
        for (int i = 0; i < EXACT_EXPIRY_KEYS && kw_builder_list(&q->found).count < EXPIRY_SAMPLE_KEYS; i++) {
            struct kw_text name = pick_name(q);
            if (name.data) kw_builder_push(&q->found, name);
        }
    }
    struct kw_text_list names = kw_builder_list(&q->found);
    size_t expiring = 0;
    for (size_t i = 0; i < names.count; i++) {
        rm_key *key = open_key(q, names.items[i]);
        expiring += rm.KeyType(key) == RM_TYPE_EMPTY || rm.GetAbsExpire(key) != RM_NO_EXPIRY;
        rm.CloseKey(key);
    }
    return names.count ? (double)expiring / (double)names.count : 0;
}

/* A SET can remove a TTL without an event that the module subscribes to, so even an unchanged sample expires. */
static size_t count_expiring_keys(struct query *q) {
    static struct sample {
        double share;
        uint64_t version, taken_ms;
        size_t keys;
    } samples[KW_GROUP_COUNT];
    struct sample *last = &samples[first_group(q)];
    uint64_t now_ms = kw_server_clock_us() / 1000;
    size_t keys = count_keys(q->groups);
    bool is_estimate = keys > EXACT_EXPIRY_KEYS && last->keys > EXACT_EXPIRY_KEYS;
    bool has_changed = last->version != kw_key_index_version(first_group(q));
    if (now_ms - last->taken_ms >= EXPIRY_SAMPLE_MS || (has_changed && !is_estimate)) {
        double share = sample_expiry(q);
        *last = (struct sample){share, kw_key_index_version(first_group(q)), now_ms, keys};
    }
    return (size_t)(last->share * (double)count_keys(q->groups) + 0.5);
}

int kw_listing_dbsize_command(rm_context *context, rm_string **argv, int argc) {
    struct query q;
    bool counts_expiring = argc == 3 && kw_text_is(kw_text_of(argv[1]), "expiring");
    if (argc != 2 && !counts_expiring) return rm.WrongArity(context);
    if (!start_query(&q, context, "dbsize", argv[argc - 1])) return RM_OK;
    rm.ReplyWithLongLong(context, (long long)(counts_expiring ? count_expiring_keys(&q) : count_keys(q.groups)));
    kw_arena_deinit(&q.arena);
    return RM_OK;
}

/* ---- Events */

/* The type would not tell, because Valkey has the same for an expired key and an expired hash field. */
static bool is_removal(const char *event) {
    static const char *const names[] = {"del", "expired", "evicted", "rename_from", "move_from"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++)
        if (event[0] == names[i][0] && strcmp(event, names[i]) == 0) return true;
    return false;
}

void kw_listing_on_key_event(rm_context *context, int type, const char *event, rm_string *key) {
    if (type == RM_ON_HASH || rm.GetSelectedDb(context) != 0) return;
    struct kw_text name = kw_text_of(key);
    if (type == RM_ON_LOADED)
        kw_key_index_add(name);
    else if (is_removal(event))
        kw_key_index_remove(name);
    else if (strcmp(event, "expire") == 0 || strcmp(event, "persist") == 0)
        kw_key_index_touch(name);
    else if (strcmp(event, "rename_to") == 0 || strcmp(event, "copy_to") == 0 || strcmp(event, "restore") == 0)
        kw_key_index_note_replacement();
}

/* A fenced node may have dropped its slots, which would end a scan early. */
void kw_listing_tick(void) {
    kw_key_set_collect_garbage();
    if (!kw_context_is_busy() && !kw_fence_is_rejecting) kw_key_index_maintain(TICK_BUDGET);
}

void kw_listing_print_info(rm_info_context *info, long long hidden_keys) {
    if (rm.InfoAddSection(info, "databases") != RM_OK) return;
    char sizes[KW_GROUP_COUNT * sizeof("{db15e}18446744073709551615")] = "", *end = sizes;
    size_t internal = kw_key_index_count(1U << KW_GROUP_INTERNAL);
    long long used = 0;
    for (unsigned group = 1; group < KW_GROUP_COUNT; group++) {
        size_t count = kw_key_index_count(1U << group);
        if (count == 0 || group == KW_GROUP_INTERNAL) continue;
        if (!is_served(group)) {
            internal += count;
            continue;
        }
        const struct kw_database_tags *tags = kw_database_tags_of(group % KW_GROUP_SPREAD);
        end += sprintf(end, "%s%zu", is_slot_group(group) ? tags->prefix : tags->spread_prefix, count);
        if (is_slot_group(group)) used |= 1 << group;
    }
    if (hidden_keys >= 0) rm.InfoAddFieldLongLong(info, "hidden_keys", hidden_keys);
    if (internal > 0) rm.InfoAddFieldLongLong(info, "internal_keys", (long long)internal);
    /* FLUSHDB deletes all of a node's keys at once if these fields show no other database. */
    if (kw_key_index_is_complete())
        rm.InfoAddFieldCString(info, "database_keys", sizes);
    else
        used = (2 << KW_LAST_DATABASE) - 2;
    rm.InfoAddFieldLongLong(info, "index_scans", kw_key_index_scan_count());
    /* Proxies of 0.2.0 need this last. Without it, they run the commands that a primary without a lease rejects. */
    if (!kw_fence_is_rejecting) rm.InfoAddFieldLongLong(info, "used_databases", used);
}

/* Parses the reply to COMMAND. It is loaded in advance, because a filter cannot call the server. */
#include "module/server/catalog.h"

#include <ctype.h>
#include <string.h>
#include <strings.h>

#include "module/lib/arena_map.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/call.h"

/* A key specification. See https://redis.io/docs/latest/develop/reference/key-specs/. */
struct key_spec {
    long long start;           /* the first position, or where the search for the keyword starts */
    const char *keyword;       /* or NULL */
    bool is_counted;           /* the keys follow their number, and are not a range */
    long long count_at, first; /* relative to the start, if they are counted */
    long long last, limit;     /* of a range */
    long long step;
};

struct catalog_entry {
    struct kw_server_command info;
    struct key_spec *specs;
    size_t spec_count;
    bool may_hide_keys; /* it has keys that its specifications do not describe */
};

uint8_t kw_server_catalog_key_bounds[32][32];

static struct kw_arena catalog_arena;
static struct kw_arena_map catalog; /* of catalog_entry */
static bool is_current;
static bool modules_move_keys; /* a command of another module has movable keys */

/* Returns the value in a key specification whose type byte ends `before`, or zeros. */
static struct kw_reply_token spec_field(struct kw_text spec, const char *before) {
    const char *found = memmem(spec.data, spec.len, before, strlen(before));
    return found ? kw_reply_head(kw_text_from(spec, (size_t)(found - spec.data) + strlen(before) - 1))
                 : (struct kw_reply_token){0};
}

static void read_key_specs(struct catalog_entry *entry, struct kw_text_list specs) {
    entry->specs = kw_arena_alloc(&catalog_arena, specs.count * sizeof(*entry->specs));
    entry->may_hide_keys = entry->info.has_movable_keys && specs.count == 0;
    for (size_t i = 0; i < specs.count; i++) {
        struct kw_text text = specs.items[i], keyword = spec_field(text, "*4\r\n$7\r\nkeyword\r\n$").text;
        struct key_spec spec = {.start = spec_field(text, keyword.len ? "\nstartfrom\r\n:" : "\nindex\r\n:").integer,
                                .keyword = keyword.len ? kw_arena_copy(&catalog_arena, keyword).data : NULL,
                                .is_counted = kw_text_contains(text, "\nkeynumidx\r"),
                                .count_at = spec_field(text, "\nkeynumidx\r\n:").integer,
                                .first = spec_field(text, "\nfirstkey\r\n:").integer,
                                .last = spec_field(text, "\nlastkey\r\n:").integer,
                                .limit = spec_field(text, "\nlimit\r\n:").integer,
                                .step = spec_field(text, "\nkeystep\r\n:").integer};
        if (kw_text_contains(text, "+not_key\r")) continue;
        /* Debian's Redis 8.0 calls those of XREAD and XREADGROUP incomplete, but they equal every other release's. */
        bool reads_streams = !entry->info.is_from_module && kw_text_is(keyword, "streams");
        if (spec.start == 0 || spec.step <= 0 || (!reads_streams && kw_text_contains(text, "+incomplete\r")))
            entry->may_hide_keys = true;
        else
            entry->specs[entry->spec_count++] = spec;
    }
}

/*
 * The module API runs a command on a client of its own, and a command without keys is often about its client. Such a
 * command therefore stays with the script, unless it is listed here. These need the journal or an emulation, because
 * they depend on the node or the time. SELECT must not take the script's later calls out of database 0.
 */
static bool is_independent_of_caller(struct kw_text name) {
    static const char *const names[] = {"cluster",   "command",  "dbsize", "echo",    "info",
                                        "keys",      "lastsave", "lolwut", "memory",  "pubsub",
                                        "randomkey", "scan",     "select", "slowlog", "time"};
    name.len = strcspn(name.data, "|");
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++)
        if (kw_text_is(name, names[i])) return true;
    return false;
}

/* Another module's flags and specifications are not trusted. A script's calls pass the filter themselves. */
static long long find_key_bound(const struct catalog_entry *entry) {
    if (entry->info.is_from_module) return entry->info.is_own ? 1 : KW_NO_KEY_BOUND;
    if (!entry->info.writes) return 1;
    long long bound = entry->may_hide_keys ? KW_NO_KEY_BOUND : 1;
    for (size_t i = 0; i < entry->spec_count; i++) {
        const struct key_spec *spec = &entry->specs[i];
        if (spec->keyword || spec->is_counted || spec->last < 0) return KW_NO_KEY_BOUND;
        if (bound <= spec->start + spec->last) bound = spec->start + spec->last + 1;
    }
    return bound < KW_NO_KEY_BOUND ? bound : KW_NO_KEY_BOUND;
}

/* A subcommand counts for its container. */
static void raise_key_bound(const char *name, const struct catalog_entry *entry) {
    uint8_t *stored = &kw_server_catalog_key_bounds[name[0] & 31][strcspn(name, "|") & 31];
    uint8_t bound = (uint8_t)find_key_bound(entry);
    if (*stored < bound) *stored = bound;
}

static void add_commands(struct kw_arena *arena, struct kw_text reply) {
    enum { NAME, ARITY, FLAGS, FIRST_KEY, LAST_KEY, KEY_STEP, CATEGORIES, KEY_SPECS = 8, SUBCOMMANDS };
    struct kw_text_list commands = kw_reply_elements(arena, reply);
    for (size_t i = 0; i < commands.count; i++) {
        struct kw_text_list fields = kw_reply_elements(arena, commands.items[i]);
        if (fields.count <= SUBCOMMANDS) continue;
        struct kw_text name = kw_arena_copy(arena, kw_reply_string(fields.items[NAME])), flags = fields.items[FLAGS];
        for (char *at = (char *)name.data; *at; at++) *at = (char)tolower((unsigned char)*at);
        struct catalog_entry *entry = kw_arena_map_put(&catalog, &catalog_arena, name, sizeof(*entry));
        struct kw_server_command *command = &entry->info;
        command->arity = kw_reply_head(fields.items[ARITY]).integer;
        command->first_key = kw_reply_head(fields.items[FIRST_KEY]).integer;
        command->last_key = kw_reply_head(fields.items[LAST_KEY]).integer;
        command->key_step = kw_reply_head(fields.items[KEY_STEP]).integer;
        command->writes =
            kw_text_contains(flags, "+write\r") || kw_text_is(name, "publish") || kw_text_is(name, "spublish");
        command->may_replicate = command->writes || kw_text_is(name, "pfcount");
        command->denies_oom = kw_text_contains(flags, "+denyoom\r");
        command->denies_scripts = kw_text_contains(flags, "+noscript\r");
        command->denies_block_option = (kw_text_is(name, "xread") || kw_text_is(name, "xreadgroup")) &&
                                       rm.GetServerVersion && rm.GetServerVersion() < 0x070400;
        command->has_movable_keys = kw_text_contains(flags, "+movablekeys\r");
        command->uses_hash = kw_text_contains(fields.items[CATEGORIES], "+@hash\r");
        command->is_from_module = kw_text_contains(flags, "+module\r");
        struct kw_text_list specs = kw_reply_elements(arena, fields.items[KEY_SPECS]);
        bool has_keys = specs.count || command->first_key || command->has_movable_keys;
        command->may_need_caller =
            !has_keys && !command->writes && !command->is_from_module && !is_independent_of_caller(name);
        modules_move_keys |= command->is_from_module && command->has_movable_keys;
        command->is_own = command->is_from_module && strncmp(name.data, "kw.", strlen("kw.")) == 0;
        command->has_subcommands = kw_reply_head(fields.items[SUBCOMMANDS]).children > 0;
        read_key_specs(entry, specs);
        bool has_positions = command->first_key > 0 && command->key_step > 0 && entry->spec_count > 0;
        command->has_fixed_keys =
            has_positions && !command->has_movable_keys && !command->is_from_module && !entry->may_hide_keys;
        raise_key_bound(name.data, entry);
        add_commands(arena, fields.items[SUBCOMMANDS]);
    }
}

void kw_server_catalog_forget(void) {
    catalog = (struct kw_arena_map){0};
    memset(kw_server_catalog_key_bounds, 0, sizeof(kw_server_catalog_key_bounds));
    kw_arena_deinit(&catalog_arena);
    is_current = false;
}

bool kw_server_catalog_load(void) {
    if (is_current) return catalog.count > 0;
    struct kw_arena arena = {0};
    add_commands(&arena, kw_server_call_copy(&arena, rm.Call(kw_context, "COMMAND", "")));
    kw_arena_deinit(&arena);
    is_current = true;
    return catalog.count > 0;
}

static size_t append_lowercase(char *name, size_t length, struct kw_text part) {
    if (part.len > KW_MAX_COMMAND_NAME - length) return 0;
    for (size_t i = 0; i < part.len; i++) {
        char byte = part.data[i];
        name[length + i] = byte >= 'A' && byte <= 'Z' ? (char)(byte + 'a' - 'A') : byte;
    }
    return length + part.len;
}

const struct kw_server_command *kw_server_catalog_find(struct kw_text_list argv) {
    char name[KW_MAX_COMMAND_NAME + 1];
    size_t length = append_lowercase(name, 0, argv.items[0]);
    const struct kw_server_command *command =
        memchr(name, '|', length) ? NULL : kw_arena_map_get(&catalog, (struct kw_text){name, length});
    if (!command || !command->has_subcommands || argv.count < 2 || length == KW_MAX_COMMAND_NAME) return command;
    name[length] = '|';
    return kw_arena_map_get(&catalog, (struct kw_text){name, append_lowercase(name, length + 1, argv.items[1])});
}

const struct kw_server_command *kw_server_catalog_find_at(rm_command *command, int position) {
    bool has_more = rm.CommandFilterArgsCount(command) > position + 1;
    const struct kw_text words[] = {kw_argument(command, position), kw_argument(command, position + has_more)};
    return kw_server_catalog_find((struct kw_text_list){words, has_more ? 2 : 1});
}

/* Returns the position after the keyword, or 0. The group and the consumer of a stream can have any name. */
static long long find_keyword(const struct key_spec *spec, rm_string **argv, int argc) {
    bool is_streams = strcasecmp(spec->keyword, "streams") == 0;
    long long at = is_streams ? 1 : spec->start > 0 ? spec->start : argc + spec->start;
    for (int direction = spec->start > 0 ? 1 : -1; at > 0 && at < argc - 1; at += direction) {
        if (kw_text_is(kw_text_of(argv[at]), spec->keyword)) return at + 1;
        if (is_streams && kw_text_is(kw_text_of(argv[at]), "group")) at += 2;
    }
    return 0;
}

/* Adds the specification's keys, up to a total of `argc`. Returns false if the arguments do not fit it. */
static bool follow_spec(const struct key_spec *spec, rm_string **argv, int argc, int *positions, int *count) {
    long long first = spec->keyword ? find_keyword(spec, argv, argc) : spec->start, end;
    if (first <= 0) return true;
    if (spec->is_counted) {
        long long at = first + spec->count_at, number;
        if (at < 0 || at >= argc || !kw_text_to_integer(kw_text_of(argv[at]), &number) || number < 0 || number > argc)
            return false;
        first += spec->first;
        end = first + number * spec->step;
    } else if (spec->last < 0 && spec->limit > 1) {
        if ((argc - first) % spec->limit != 0) return false;
        end = first + (argc - first) / spec->limit;
    } else {
        end = (spec->last < 0 ? argc : first) + spec->last + 1;
    }
    for (long long at = first; at > 0 && at < end && at < argc && *count < argc; at += spec->step)
        positions[(*count)++] = (int)at;
    return end <= argc;
}

/*
 * The module API does not use key specifications. Its own parsers give up at an option that they do not know, and
 * without a parser, it finds only the keys at fixed positions.
 */
int *kw_server_catalog_keys(rm_string **argv, int argc, int *count) {
    int *parsed = rm.GetCommandKeys(kw_context, argv, argc, count);
    if (parsed && !modules_move_keys) return parsed;
    if (!parsed) *count = 0;
    const struct kw_text words[] = {kw_text_of(argv[0]), kw_text_of(argv[argc > 1])};
    const struct catalog_entry *entry =
        (const struct catalog_entry *)kw_server_catalog_find((struct kw_text_list){words, argc > 1 ? 2 : 1});
    if (!entry || !kw_server_catalog_accepts_argc(&entry->info, argc) || (parsed && !entry->info.is_from_module))
        return parsed;
    if (!parsed && entry->may_hide_keys) *count = KW_UNKNOWN_KEYS;
    if (entry->may_hide_keys || entry->spec_count == 0) return parsed;

    int *specified = rm.Calloc((size_t)argc, sizeof(*specified)), found = 0;
    bool fits = true; /* otherwise, the command fails without using a key */
    for (size_t i = 0; i < entry->spec_count && fits; i++)
        fits = follow_spec(&entry->specs[i], argv, argc, specified, &found);
    if (!fits || found <= *count) {
        rm.Free(specified);
        return parsed;
    }
    if (parsed) rm.Free(parsed);
    *count = found;
    return specified;
}

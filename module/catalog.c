/* The server's commands, as COMMAND lists them. A filter cannot call the server, so they are loaded in advance. */
#include <ctype.h>
#include <string.h>

#include "module/module.h"

typedef struct {
    kw_command_info info;
    long long count_at, first_counted, counted_step; /* of keys that follow their number; `count_at` is 0 otherwise */
} catalog_entry;

static kw_arena catalog_arena;
static kw_table catalog; /* of catalog_entry */
static bool is_current;

/* Returns the integer after this name in a key specification, or 0. */
static long long spec_field(kw_text spec, kw_text name) {
    const char *found = memmem(spec.bytes, spec.length, name.bytes, name.length);
    return found ? kw_reply_head(kw_text_from(spec, (size_t)(found - spec.bytes) + name.length - 1)).integer : 0;
}

static void read_key_specs(catalog_entry *entry, kw_text specs) {
    long long start = spec_field(specs, KW_TEXT("\nindex\r\n:"));
    if (kw_reply_head(specs).children != 1 || !kw_text_contains(specs, "\nkeynumidx\r") || start <= 0) return;
    entry->count_at = start + spec_field(specs, KW_TEXT("\nkeynumidx\r\n:"));
    entry->first_counted = start + spec_field(specs, KW_TEXT("\nfirstkey\r\n:"));
    entry->counted_step = spec_field(specs, KW_TEXT("\nkeystep\r\n:"));
}

static void add_commands(kw_arena *arena, kw_text reply) {
    enum { NAME, ARITY, FLAGS, FIRST_KEY, LAST_KEY, KEY_STEP, KEY_SPECS = 8, SUBCOMMANDS };
    kw_list commands = kw_reply_elements(arena, reply);
    for (size_t i = 0; i < commands.count; i++) {
        kw_list fields = kw_reply_elements(arena, commands.items[i]);
        if (fields.count <= SUBCOMMANDS) continue;
        kw_text name = kw_arena_copy(arena, kw_reply_string(fields.items[NAME])), flags = fields.items[FLAGS];
        for (char *at = (char *)name.bytes; *at; at++) *at = (char)tolower((unsigned char)*at);
        catalog_entry *entry = kw_table_put(&catalog, &catalog_arena, name, sizeof *entry);
        kw_command_info *command = &entry->info;
        command->arity = kw_reply_head(fields.items[ARITY]).integer;
        command->first_key = kw_reply_head(fields.items[FIRST_KEY]).integer;
        command->last_key = kw_reply_head(fields.items[LAST_KEY]).integer;
        command->key_step = kw_reply_head(fields.items[KEY_STEP]).integer;
        command->writes =
            kw_text_contains(flags, "+write\r") || kw_text_is(name, "publish") || kw_text_is(name, "spublish");
        command->may_replicate = command->writes || kw_text_is(name, "pfcount");
        command->denies_oom = kw_text_contains(flags, "+denyoom\r");
        command->denies_scripts = kw_text_contains(flags, "+noscript\r");
        command->has_movable_keys = kw_text_contains(flags, "+movablekeys\r");
        command->is_from_module = kw_text_contains(flags, "+module\r");
        command->is_own = command->is_from_module && kw_text_skip(&name, "kw.");
        command->has_subcommands = kw_reply_head(fields.items[SUBCOMMANDS]).children > 0;
        read_key_specs(entry, fields.items[KEY_SPECS]);
        add_commands(arena, fields.items[SUBCOMMANDS]);
    }
}

void kw_catalog_forget(void) {
    catalog = (kw_table){0};
    kw_arena_clear(&catalog_arena);
    is_current = false;
}

bool kw_catalog_load(void) {
    if (is_current) return catalog.count > 0;
    kw_arena arena = {0};
    kw_text text = KW_TEXT("");
    rm_reply *reply = rm.Call(kw_context, "COMMAND", "");
    if (reply) text.bytes = rm.CallReplyProto(reply, &text.length);
    add_commands(&arena, text);
    if (reply) rm.FreeCallReply(reply);
    kw_arena_clear(&arena);
    is_current = true;
    return catalog.count > 0;
}

static size_t append_lowercase(char *name, size_t length, kw_text part) {
    if (part.length > KW_MAX_COMMAND_NAME - length) return 0;
    for (size_t i = 0; i < part.length; i++) {
        char byte = part.bytes[i];
        name[length + i] = byte >= 'A' && byte <= 'Z' ? (char)(byte + 'a' - 'A') : byte;
    }
    return length + part.length;
}

const kw_command_info *kw_catalog_find(kw_list argv) {
    char name[KW_MAX_COMMAND_NAME + 1];
    size_t length = append_lowercase(name, 0, argv.items[0]);
    const kw_command_info *command = memchr(name, '|', length) ? NULL : kw_table_get(&catalog, (kw_text){name, length});
    if (!command || !command->has_subcommands || argv.count < 2 || length == KW_MAX_COMMAND_NAME) return command;
    name[length] = '|';
    return kw_table_get(&catalog, (kw_text){name, append_lowercase(name, length + 1, argv.items[1])});
}

/* The module API finds no keys for a command that has only a key specification, such as MSETEX. */
int *kw_catalog_keys(rm_string **argv, int argc, int *count) {
    int *positions = rm.GetCommandKeys(kw_context, argv, argc, count);
    const catalog_entry *entry =
        positions ? NULL : (const catalog_entry *)kw_catalog_find(KW_LIST(kw_text_of(argv[0])));
    uint64_t number;
    if (!entry || entry->count_at <= 0 || entry->count_at >= argc || entry->first_counted <= 0 ||
        entry->counted_step <= 0 || !kw_string_to_number(argv[entry->count_at], (uint64_t)argc, &number) ||
        number == 0 || entry->first_counted + (long long)number * entry->counted_step > argc)
        return positions;
    *count = (int)number;
    positions = rm.Calloc(number, sizeof *positions);
    for (int i = 0; i < *count; i++) positions[i] = (int)(entry->first_counted + i * entry->counted_step);
    return positions;
}

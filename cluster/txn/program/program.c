/* Builds transaction programs, classifies their commands, and reloads them from transaction records for recovery. */
#include "cluster/txn/program/program.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "cluster/catalog/command.h"
#include "cluster/slot.h"
#include "cluster/txn/blocking/xread.h"

static const struct kw_queue_use no_use;

/* Reserves one more element in an array whose capacity is its count, rounded up to a power of two. */
static void *grow(void *array, size_t count, size_t size) {
    return count & (count - 1) ? array : kw_realloc(array, (count ? 2 * count : 1) * size);
}

void kw_txn_program_deinit(struct kw_txn_program *program) {
    for (size_t i = 0; i < program->key_count; i++) kw_free(program->keys[i]);
    for (size_t i = 0; i < program->source_count; i++) kw_str_deinit(&program->sources[i].text);
    kw_table_deinit(&program->key_index);
    kw_str_deinit(&program->frames);
    kw_str_deinit(&program->prefetch_prefix);
    kw_args_deinit(&program->used_keys);
    kw_free(program->commands);
    kw_free(program->keys);
    kw_free(program->sources);
    *program = (struct kw_txn_program){0};
}

struct kw_txn_key *kw_txn_program_find_key(const struct kw_txn_program *program, struct kw_arg name) {
    struct kw_table_node *node = kw_table_find(&program->key_index, name.data, name.len);
    return node ? KW_CONTAINER_OF(node, struct kw_txn_key, node) : NULL;
}

size_t kw_txn_program_index_of(const struct kw_txn_program *program, struct kw_arg name) {
    const struct kw_txn_key *key = kw_txn_program_find_key(program, name);
    for (size_t i = 0; key && i < program->key_count; i++) {
        if (program->keys[i] == key) return i;
    }
    return SIZE_MAX;
}

struct kw_txn_key *kw_txn_program_add_key(struct kw_txn_program *program, struct kw_arg name) {
    struct kw_txn_key *key = kw_txn_program_find_key(program, name);
    if (key) return key;
    key = kw_calloc(1, sizeof(*key) + name.len);
    key->slot = (uint16_t)kw_slot_of_key(name.data, name.len);
    key->name = (struct kw_arg){memcpy(key + 1, name.data, name.len), name.len};
    kw_table_add(&program->key_index, &key->node, key->name.data, name.len);
    program->keys = grow(program->keys, program->key_count, sizeof(struct kw_txn_key *));
    program->keys[program->key_count++] = key;
    return key;
}

void kw_txn_program_expect_missing(struct kw_txn_program *program, const struct kw_arg *names, size_t count) {
    KW_ASSERT(count == 0 || (program->writes && !program->needs_hops));
    for (size_t i = 0; i < count; i++) kw_txn_program_add_key(program, names[i])->must_be_missing = true;
    program->has_condition |= count > 0;
}

void kw_txn_program_note_use(struct kw_txn_program *program, struct kw_arg name) {
    if (program->used_keys.argc == KW_TXN_USED_KEYS_MAX || name.len == 0) return;
    if (!kw_args_contain(&program->used_keys, name)) kw_args_add(&program->used_keys, &name, 1);
}

static struct kw_txn_command *begin_command(struct kw_txn_program *program, enum kw_txn_kind kind) {
    program->commands = grow(program->commands, program->command_count, sizeof(*program->commands));
    struct kw_txn_command *command = &program->commands[program->command_count++];
    *command = (struct kw_txn_command){.offset = program->frames.len, .slot = -1, .kind = kind};
    return command;
}

static void end_command(struct kw_txn_program *program, struct kw_txn_command *command, const struct kw_arg *args,
                        size_t count) {
    for (size_t i = 0; i < count; i++) kw_str_resp_bulk(&program->frames, args[i].data, args[i].len);
    command->len = program->frames.len - command->offset;
    program->needs_hops |= command->kind == KW_TXN_EMULATED || command->kind == KW_TXN_SCRIPT;
}

/* Returns true if the key is in the slot of the command's first key. */
static bool declare_key(struct kw_txn_program *program, struct kw_txn_command *command, struct kw_arg name,
                        struct kw_queue_use use) {
    struct kw_txn_key *key = kw_txn_program_add_key(program, name);
    key->declared = true;
    kw_queue_use_add_command(&key->queue_use, use);
    if (command->slot < 0) command->slot = key->slot;
    return command->slot == key->slot;
}

/* A shard channel is not a key, so no family applies to it. module/txn/step/command.c locks the same name instead. */
static void declare_channel(struct kw_txn_program *program, struct kw_txn_command *command,
                            const struct kw_arg *channel) {
    char name[] = "keyway:{....}channels";
    memcpy(strchr(name, '.'), kw_slot_tag(kw_slot_of_key(channel->data, channel->len)), KW_SLOT_TAG_LEN);
    (void)declare_key(program, command, (struct kw_arg){name, sizeof(name) - 1}, no_use);
}

static bool is_move(const struct kw_command *cmd) {
    return strcmp(cmd->name, "lmove") == 0 || strcmp(cmd->name, "rpoplpush") == 0 || strcmp(cmd->name, "smove") == 0;
}

/* Records where a RENAME or COPY across slots takes its value, so that a large one can be copied in advance. */
static void note_destination(struct kw_txn_program *program, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc) {
    bool is_copy = strcmp(cmd->name, "copy") == 0, is_rename = strcmp(cmd->name, "rename") == 0;
    if (argc < 3 || (!is_copy && !is_rename && strcmp(cmd->name, "renamenx") != 0)) return;
    struct kw_txn_key *source = kw_txn_program_find_key(program, argv[1]);
    if (!source || source->destination) return;
    source->destination = kw_txn_program_find_key(program, argv[2]);
    source->keeps_destination = is_copy ? argc == 3 : !is_rename;
}

void kw_txn_program_add_command(struct kw_txn_program *program, const struct kw_command *cmd, const struct kw_arg *argv,
                                size_t argc) {
    struct kw_key_positions keys;
    struct kw_txn_command *command = begin_command(program, KW_TXN_READ);
    bool has_patterns = kw_command_has_sort_patterns(cmd, argv, argc);
    /* Redis 7.0 does not let a script run a blocking command, although it would not block there. */
    bool emulated = has_patterns || kw_xread_command_blocks(cmd, argv, argc);
    kw_command_keys_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* the node reports invalid arguments */
    if (argc > 1 && strcmp(cmd->name, "spublish") == 0) {
        declare_channel(program, command, &argv[1]);
    } else {
        struct kw_queue_use use = kw_queue_use_of_command(cmd, argv, argc);
        for (unsigned i = 0; i < keys.count; i++) emulated |= !declare_key(program, command, argv[keys.pos[i]], use);
    }
    kw_command_keys_deinit(&keys);
    if (emulated) note_destination(program, cmd, argv, argc);

    /* PFCOUNT of one key can update the key's cached cardinality. */
    bool writes = cmd->flags & KW_CMD_WRITE || cmd->serving->how == KW_SERVE_PUBLISH ||
                  (!emulated && strcmp(cmd->name, "pfcount") == 0);
    command->kind = emulated ? KW_TXN_EMULATED : writes ? KW_TXN_WRITE : KW_TXN_READ;
    program->writes |= writes;
    program->needs_memory |= (cmd->flags & KW_CMD_DENYOOM) != 0;
    program->has_undeclared |= has_patterns;
    program->is_open |= has_patterns;
    program->needs_script |= (cmd->flags & KW_CMD_MODULE) != 0;
    program->needs_hops |= program->needs_script;
    /* LMOVE and similar commands finish at their destination. Starting there too saves a hop. */
    if (program->command_count == 1 && program->key_count == 2 && is_move(cmd)) program->home_key = 1;
    kw_str_resp_array(&program->frames, argc);
    end_command(program, command, argv, argc);
}

static void add_source(struct kw_txn_program *program, const struct kw_arg *sha1, const struct kw_arg *text) {
    for (size_t i = 0; i < program->source_count; i++) {
        if (kw_arg_is(sha1, program->sources[i].sha1)) return;
    }
    program->sources = grow(program->sources, program->source_count, sizeof(*program->sources));
    struct kw_txn_source *source = &program->sources[program->source_count++];
    *source = (struct kw_txn_source){0};
    snprintf(source->sha1, sizeof(source->sha1), "%.*s", (int)sha1->len, sha1->data);
    kw_str_append(&source->text, text->data, text->len);
}

void kw_txn_program_add_script(struct kw_txn_program *program, struct kw_arg sha1, const struct kw_arg *source,
                               bool read_only, const struct kw_arg *args, size_t count) {
    struct kw_txn_command *command = begin_command(program, KW_TXN_SCRIPT);
    long long key_count = 0;
    if (source) add_source(program, &sha1, source); /* a record stores the sources separately */
    (void)kw_arg_int(&args[0], &key_count);
    for (size_t i = 1; i < count && (long long)i <= key_count; i++)
        (void)declare_key(program, command, args[i], no_use);
    program->script_writes |= !read_only;
    kw_str_resp_array(&program->frames, 2 + count);
    kw_str_resp_text(&program->frames, read_only ? "EVALSHA_RO" : "EVALSHA");
    kw_str_resp_bulk(&program->frames, sha1.data, sha1.len);
    end_command(program, command, args, count);
}

void kw_txn_program_note_queue_use(struct kw_txn_program *program, struct kw_arg name, struct kw_queue_use use) {
    kw_queue_use_add_command(&kw_txn_program_add_key(program, name)->queue_use, use);
}

void kw_txn_program_add_reply(struct kw_txn_program *program, const struct kw_arg *reply) {
    struct kw_txn_command *command = begin_command(program, KW_TXN_READ);
    kw_str_append(&program->frames, reply->data, reply->len);
    end_command(program, command, NULL, 0);
}

void kw_txn_program_append(struct kw_txn_program *program, const struct kw_txn_program *other) {
    KW_ASSERT(program->command_count == 0 || program->needs_hops == other->needs_hops);
    KW_ASSERT(!other->has_undeclared);
    for (size_t i = 0; i < other->source_count; i++) {
        const struct kw_txn_source *source = &other->sources[i];
        add_source(program, &(struct kw_arg){source->sha1, KW_SHA1_HEX},
                   &(struct kw_arg){source->text.data, source->text.len});
    }
    if (other->prefetch_prefix.len > 0)
        kw_str_set(&program->prefetch_prefix, other->prefetch_prefix.data, other->prefetch_prefix.len);
    for (size_t i = 0; i < other->command_count; i++) {
        struct kw_txn_command *command = begin_command(program, other->commands[i].kind);
        *command = other->commands[i];
        command->offset += program->frames.len;
    }
    kw_str_append(&program->frames, other->frames.data, other->frames.len);
    for (size_t i = 0; i < other->key_count; i++) {
        struct kw_txn_key *key = kw_txn_program_add_key(program, other->keys[i]->name);
        key->declared = true;
        kw_queue_use_merge(&key->queue_use, other->keys[i]->queue_use);
    }
    program->needs_hops = other->needs_hops;
    program->writes |= other->writes;
    program->script_writes |= other->script_writes;
    program->needs_memory |= other->needs_memory;
}

static bool load_command(struct kw_txn_program *program, struct kw_resp_reader *frames) {
    if (kw_resp_peek(frames) != '*') {
        struct kw_arg reply = kw_resp_take_raw(frames);
        kw_txn_program_add_reply(program, &reply);
        return !frames->failed;
    }
    size_t argc = kw_resp_take_array(frames);
    struct kw_arg *argv = kw_calloc(argc + 1, sizeof(*argv));
    for (size_t i = 0; i < argc; i++) argv[i] = kw_resp_take_string(frames);
    const struct kw_command *cmd = argc && !frames->failed ? kw_command_resolve(argv, argc) : NULL;
    if (cmd && cmd->traits & KW_TRAIT_SCRIPT_DIGEST && argc >= 3) {
        kw_txn_program_add_script(program, argv[1], NULL, cmd->flags & KW_CMD_READONLY, argv + 2, argc - 2);
    } else if (cmd) {
        kw_txn_program_add_command(program, cmd, argv, argc);
    }
    kw_free(argv);
    return cmd != NULL;
}

static bool load_commands(struct kw_txn_program *program, struct kw_arg bytes) {
    struct kw_resp_reader frames = kw_resp_reader_over(bytes.data, bytes.len);
    bool valid = true;
    while (valid && kw_resp_peek(&frames)) valid = load_command(program, &frames);
    return valid;
}

bool kw_txn_program_add_deferred(struct kw_txn_program *program, struct kw_arg frames) {
    size_t before = program->command_count;
    program->needs_hops = false;
    bool valid = load_commands(program, frames);
    program->deferred_count = program->command_count - before;
    return valid && !program->needs_hops;
}

bool kw_txn_program_load(struct kw_txn_program *program, struct kw_resp_reader *record) {
    struct kw_arg protocol = kw_resp_take_string(record), bytes = kw_resp_take_string(record);
    while (kw_resp_peek(record)) {
        struct kw_arg sha1 = kw_resp_take_string(record), text = kw_resp_take_string(record);
        add_source(program, &sha1, &text);
    }
    bool has_hops = kw_starts_with(protocol.data, protocol.len, "hops");
    program->resp = protocol.len && protocol.data[protocol.len - 1] == '3' ? 3 : 2;
    bool valid = !record->failed && load_commands(program, bytes);
    program->needs_hops |= has_hops; /* the record decides, even if this proxy classifies a command differently */
    return valid && program->needs_hops == has_hops;
}

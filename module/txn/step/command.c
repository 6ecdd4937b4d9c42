/* The server's catalog says where a command has its keys. A command whose keys it cannot report never runs. */
#include "module/txn/step/command.h"

/* Stores the positions of the keys of a command that always has them in the same places. Returns their number. */
static size_t find_fixed_keys(const struct kw_server_command *command, long long argc, size_t *positions) {
    if (command->first_key <= 0 || command->key_step <= 0) return 0;
    long long last = command->last_key < 0 ? argc + command->last_key : command->last_key;
    size_t count = 0;
    for (long long at = command->first_key; at <= last && at < argc; at += command->key_step)
        positions[count++] = (size_t)at;
    return count;
}

/* The server lists a destination last, wherever it is among the arguments. */
static void move_last_into_order(size_t *positions, size_t count) {
    for (size_t i = count; i > 1 && positions[i - 1] < positions[i - 2]; i--) {
        size_t later = positions[i - 2];
        positions[i - 2] = positions[i - 1];
        positions[i - 1] = later;
    }
}

struct kw_step_keys kw_step_command_keys(struct kw_step *s, const struct kw_server_command *command,
                                         struct kw_text_list argv) {
    long long argc = (long long)argv.count;
    if (!command || !kw_server_catalog_accepts_argc(command, argc)) return (struct kw_step_keys){0};
    size_t *positions = kw_arena_alloc(&s->scratch, argv.count * sizeof(*positions));
    size_t count;
    if (command->has_movable_keys) {
        int found = s->server->find_keys(argv, positions);
        if (found == KW_UNKNOWN_KEYS) return (struct kw_step_keys){.are_unknown = true};
        count = (size_t)found;
    } else {
        count = find_fixed_keys(command, argc, positions);
    }
    move_last_into_order(positions, count);

    struct kw_text *names = kw_arena_alloc(&s->scratch, count * sizeof(*names));
    for (size_t i = 0; i < count; i++) names[i] = argv.items[positions[i]];
    /* A shard channel is not a key, so no family applies to it. The coordinator declares the same name. */
    if (count == 1 && kw_text_is(argv.items[0], "spublish"))
        names[0] = kw_key_internal_name(&s->scratch, kw_key_slot(names[0]), "channels", TEXT(""));
    return (struct kw_step_keys){{names, count}, positions, false};
}

struct kw_text kw_step_command_call(struct kw_step *s, struct kw_text_list argv, unsigned flags) {
    struct kw_text reply = s->server->call(&s->scratch, argv, flags | KW_CALL_CLIENT);
    if (!s->hop) return reply; /* no later step depends on the hash fields that it has seen */
    const struct kw_server_command *command = s->server->describe(argv);
    if (command && command->uses_hash) kw_expiry_fields_note_call(&s->expiry, argv, reply);
    return reply;
}

struct kw_text kw_step_command_run(struct kw_step *s, struct kw_text_list argv, bool writes) {
    if (argv.count == 0) return TEXT("-ERR invalid frame\r\n");
    const struct kw_server_command *command = s->server->describe(argv);
    if (!command) return TEXT("-ERR unknown command\r\n");
    if (command->is_from_module && !kw_step_is_in_script(s)) return KW_NEEDS_SCRIPT;
    struct kw_step_keys keys = kw_step_command_keys(s, command, argv);
    if (keys.are_unknown) return KW_UNKNOWN_KEYS_ERROR;
    if (!kw_key_list_shares_slot(keys.names)) /* the servers handle this case differently */
        return TEXT("-CROSSSLOT Keys in request don't hash to the same slot\r\n");

    unsigned flags = kw_step_command_resp_flag(s->resp);
    if (!writes) flags |= KW_CALL_READ;
    return kw_step_command_call(s, argv, flags);
}

/* Strips extra arguments and namespace prefixes, and looks up the client's script. */
#include "lua/rewrite/original_args.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/script.h"
#include "lua/rewrite/db_script.h"
#include "lua/rewrite/keyspace_preamble.h"
#include "lua/scripts/embedded.h"

/* Removes the extra key that the keyspace preamble requires. */
static void strip_extra_key(struct kw_original_args *args, const struct kw_namespace *ns) {
    long long keys;
    if (args->argc < 4 || !kw_arg_int(&args->argv[2], &keys) || keys < 1 || keys > (long long)args->argc - 3) return;
    const struct kw_arg *last = &args->argv[2 + keys];
    if (last->len != ns->tag_len || memcmp(last->data, ns->tag, last->len) != 0) return;
    int len = snprintf(args->key_count, sizeof(args->key_count), "%lld", keys - 1);
    args->argv[2] = (struct kw_arg){args->key_count, (size_t)len};
    memmove(&args->argv[2 + keys], &args->argv[3 + keys], (args->argc - 3 - (size_t)keys) * sizeof(*args->argv));
    args->argc--;
}

/* Restores key names for key families and distributed databases. Other arguments are left unchanged. */
static void restore_keys(struct kw_original_args *args, const struct kw_script_cache *cache,
                         const struct kw_namespace *ns, const struct kw_command *cmd) {
    struct kw_key_positions keys;
    size_t bytes = 1;
    kw_command_keys_init(&keys);
    if (kw_command_keys(cmd, args->argv, args->argc, &keys) > 0) {
        for (unsigned i = 0; i < keys.count; i++) bytes += args->argv[keys.pos[i]].len;
        char *buffer = args->names = kw_malloc(bytes);
        for (unsigned i = 0; i < keys.count; i++) {
            struct kw_arg *key = &args->argv[keys.pos[i]];
            size_t len = key->len;
            *key = kw_namespace_client_name(ns, *key, buffer);
            buffer += len;
        }
    }
    if (cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST)) {
        const struct kw_script *script = kw_script_find(cache, args->argv[1], cmd->traits & KW_TRAIT_SCRIPT_DIGEST);
        if (args->argc >= 3 + 2 * (size_t)keys.count && script && script->takes_names) args->argc -= keys.count;
        if (ns->spread && keys.count == 0 && args->argc > 3 && kw_arg_is(&args->argv[args->argc - 1], ns->tag))
            args->argc--;
    }
    kw_command_keys_deinit(&keys);
}

/* MOVE and COPY to another database are never sent as they are. Their requests keep the client's command. */
static bool has_client_names(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    if (!cmd || !(cmd->traits & KW_TRAIT_DATABASE)) return false;
    bool names_database = kw_arg_is(&argv[0], "move");
    for (size_t i = 3; i + 1 < argc; i++) names_database |= kw_arg_is(&argv[i], "db");
    return names_database;
}

static void restore_names(struct kw_original_args *args, const struct kw_script_cache *cache, unsigned ns_id,
                          const struct kw_arg *argv, size_t argc) {
    const struct kw_namespace *ns = kw_namespace_get(ns_id);
    size_t from = kw_db_script_args_start(argv, argc);
    KW_ASSERT(from <= argc);
    *args = (struct kw_original_args){.argv = kw_calloc(argc + 1, sizeof(*args->argv)), .argc = argc - from};
    memcpy(args->argv, argv + from, args->argc * sizeof(*argv));
    const struct kw_command *cmd = kw_command_resolve(args->argv, args->argc);
    bool is_wrapped = cmd && cmd->traits & KW_TRAIT_SCRIPT_WRAP;
    if (cmd && cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST) && argc > 3) {
        const struct kw_arg *last = &argv[argc - 1];
        size_t mark = sizeof(KW_SCRIPT_SUBSCRIBERS) - 1;
        if (last->data && last->len >= mark && memcmp(last->data, KW_SCRIPT_SUBSCRIBERS, mark) == 0) args->argc--;
    }
    if (!ns || (from && !is_wrapped) || has_client_names(cmd, args->argv, args->argc)) return;
    if (!kw_namespace_is_single_slot(ns)) {
        if (cmd) restore_keys(args, cache, ns, cmd);
        return;
    }
    if (cmd && cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST)) strip_extra_key(args, ns);
    for (size_t i = 1; i < args->argc; i++) {
        /* The name points into the stored one. Values that resemble stored names are too rare to matter. */
        struct kw_arg name = kw_namespace_restore(ns, args->argv[i].data, args->argv[i].len, NULL);
        if (name.data) args->argv[i] = name;
    }
}

void kw_original_args_restore_script(const struct kw_script_cache *cache, const struct kw_command *cmd,
                                     struct kw_arg *argv, size_t argc, char key_count[KW_KEY_COUNT_SIZE]) {
    if (!cmd || !(cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST)) || argc < 3) return;
    bool is_digest = cmd->traits & KW_TRAIT_SCRIPT_DIGEST;
    const struct kw_script *sent = kw_script_find(cache, argv[1], is_digest);
    if (!sent) return;
    const char *function = kw_script_function_of(cache, argv[1], is_digest);
    argv[1] = kw_script_original(cache, argv[1], is_digest);
    /* If the client's script is no longer cached, the call remains one of a variant, which may need its keys moved. */
    uint64_t moved = sent->moved_keys & ~kw_script_find(cache, argv[1], is_digest)->moved_keys;
    if (function) {
        argv[0] = kw_arg_of(cmd->flags & KW_CMD_READONLY ? "FCALL_RO" : "FCALL");
        argv[1] = kw_arg_of(function);
    }
    long long keys;
    if (!moved || !kw_arg_int(&argv[2], &keys) || keys < 0) return;
    for (struct kw_arg *first = argv + 3; moved && (size_t)keys < argc - 3; moved &= moved - 1, keys++) {
        long long position = __builtin_ctzll(moved);
        struct kw_arg key = first[keys];
        for (long long i = keys; i >= position; i--) first[i] = i > position ? first[i - 1] : key;
    }
    argv[2] = (struct kw_arg){key_count, (size_t)snprintf(key_count, KW_KEY_COUNT_SIZE, "%lld", keys)};
}

void kw_original_args_init(struct kw_original_args *args, const struct kw_script_cache *cache, unsigned ns_id,
                           const struct kw_arg *argv, size_t argc) {
    restore_names(args, cache, ns_id, argv, argc);
    kw_original_args_restore_script(cache, kw_command_resolve(args->argv, args->argc), args->argv, args->argc,
                                    args->key_count);
}

bool kw_original_args_are_complete(const struct kw_original_args *args, struct kw_script_cache *cache) {
    const struct kw_command *cmd = kw_command_resolve(args->argv, args->argc);
    if (!cmd || args->argc < 3) return true;
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT) return !kw_keyspace_preamble_is_present(args->argv[1]);
    struct kw_script *script = cmd->traits & KW_TRAIT_SCRIPT_DIGEST ? kw_script_of_digest(cache, args->argv[1]) : NULL;
    if (script) (void)kw_script_is_loaded(cache, script); /* the registry may still have its text */
    return !script || !script->text.data || !kw_keyspace_preamble_is_present(script->text);
}

void kw_original_args_deinit(struct kw_original_args *args) {
    kw_free(args->argv);
    kw_free(args->names);
}

size_t kw_original_args_fenced_start(const struct kw_arg *argv, size_t argc) {
    long long key_count;
    if (argc < 3) return 0;
    if (!kw_arg_equals(argv[1], kw_lua_fenced_command_resp2) && !kw_arg_equals(argv[1], kw_lua_fenced_command_resp3))
        return 0;
    if (!kw_arg_int(&argv[2], &key_count) || key_count < 1 || (size_t)key_count + 4 >= argc) return 0;
    return 3 + (size_t)key_count;
}

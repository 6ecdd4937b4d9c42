/* See original_args.h. */
#include "lua/rewrite/original_args.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/acl_preamble.h"
#include "lua/rewrite/database_scripts.h"
#include "lua/rewrite/keyspace_preamble.h"
#include "lua/scripts/embedded.h"

/* Leaves out the line in front of a script. */
static void cut_line(struct kw_own_words *own) {
    size_t at, line;
    struct kw_arg *text = &own->argv[1];
    if (!kw_script_find_line(text->data, text->len, &at, &line)) return;
    kw_str_append(&own->script, text->data, at);
    kw_str_append(&own->script, text->data + at + line, text->len - at - line);
    *text = (struct kw_arg){own->script.data, own->script.len};
}

/* The same, and the key that came with it. */
static void take_script(struct kw_own_words *own, const struct kw_space *space) {
    long long keys;
    if (own->argc < 4 || !kw_arg_int(&own->argv[2], &keys) || keys < 1 || keys > (long long)own->argc - 3) return;
    const struct kw_arg *last = &own->argv[2 + keys];
    if (last->len != space->tag_len || memcmp(last->data, space->tag, last->len) != 0) return;
    cut_line(own);
    int len = snprintf(own->key_count, sizeof(own->key_count), "%lld", keys - 1);
    own->argv[2] = (struct kw_arg){own->key_count, (size_t)len};
    memmove(&own->argv[2 + keys], &own->argv[3 + keys], (own->argc - 3 - (size_t)keys) * sizeof(*own->argv));
    own->argc--;
}

/* Leaves out the names of the keys, where they stand behind the arguments once more for the line's sake. */
static void cut_names(struct kw_own_words *own, size_t count) {
    if (count == 0 || own->argc < 3 + 2 * count) return;
    for (size_t i = 0; i < count; i++) {
        const struct kw_arg *key = &own->argv[3 + i], *name = &own->argv[own->argc - count + i];
        if (key->len != name->len || memcmp(key->data, name->data, key->len) != 0) return;
    }
    own->argc -= count;
}

/* Database 0 with families, and spread databases: the keys get their names back, nothing else looks like one. */
static void restore_keys(struct kw_own_words *own, const struct kw_space *space, const struct kw_command *cmd) {
    struct kw_key_positions keys;
    size_t bytes = 1;
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT && own->argc > 1) cut_line(own);
    kw_key_positions_init(&keys);
    if (kw_command_keys(cmd, own->argv, own->argc, &keys) > 0) {
        for (unsigned i = 0; i < keys.count; i++) bytes += own->argv[keys.pos[i]].len;
        char *room = own->names = kw_malloc(bytes);
        for (unsigned i = 0; i < keys.count; i++) {
            struct kw_arg *key = &own->argv[keys.pos[i]];
            struct kw_arg name = kw_space_restore(space, key->data, key->len, room);
            room += key->len;
            if (name.data) *key = name;
        }
    }
    if (cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST)) {
        if (space->families) cut_names(own, keys.count);
        if (space->spread && keys.count == 0 && own->argc > 3 && kw_arg_is(&own->argv[own->argc - 1], space->tag))
            own->argc--;
    }
    kw_key_positions_deinit(&keys);
}

static void restore_names(struct kw_own_words *own, unsigned number, const struct kw_arg *argv, size_t argc) {
    const struct kw_space *space = kw_space_of(number);
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    size_t from = kw_served_words(argv, argc);
    *own = (struct kw_own_words){.argv = kw_calloc(argc + 1, sizeof(*own->argv)), .argc = argc - from};
    memcpy(own->argv, argv + from, own->argc * sizeof(*argv));
    if (from || !space) return;
    if (cmd && cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST) && argc > 3) {
        const struct kw_arg *last = &argv[argc - 1];
        size_t mark = sizeof(KW_SCRIPT_SUBSCRIBERS) - 1;
        if (last->data && last->len >= mark && memcmp(last->data, KW_SCRIPT_SUBSCRIBERS, mark) == 0) own->argc--;
    }
    if (!kw_space_is_whole(space)) {
        if (cmd) restore_keys(own, space, cmd);
        return;
    }
    if (cmd && cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST)) take_script(own, space);
    for (size_t i = 1; i < own->argc; i++) {
        /* Names of databases borrow from what is stored. A value that looks like one is rare enough. */
        struct kw_arg name = kw_space_restore(space, own->argv[i].data, own->argv[i].len, NULL);
        if (name.data) own->argv[i] = name;
    }
}

void kw_own_words_init(struct kw_own_words *own, unsigned space, const struct kw_arg *argv, size_t argc) {
    restore_names(own, space, argv, argc);
    const struct kw_command *cmd = kw_command_resolve(own->argv, own->argc);
    if (cmd && cmd->traits & KW_TRAIT_SCRIPT_TEXT && own->argc > 1) own->argv[1] = kw_rights_behind_line(&own->argv[1]);
}

void kw_own_words_deinit(struct kw_own_words *own) {
    kw_free(own->argv);
    kw_str_deinit(&own->script);
    kw_free(own->names);
}

size_t kw_fence_wrapped_command(const struct kw_arg *argv, size_t argc) {
    long long key_count;
    if (argc < 3) return 0;
    if (!kw_arg_equals(argv[1], kw_lua_fence_command_resp2) && !kw_arg_equals(argv[1], kw_lua_fence_command_resp3))
        return 0;
    if (!kw_arg_int(&argv[2], &key_count) || key_count < 1 || (size_t)key_count + 4 >= argc) return 0;
    return 3 + (size_t)key_count;
}

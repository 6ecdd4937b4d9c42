/* Finds the keys in a request's frame, which has their stored names. */
#include "proxy/order/key_set.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/request_parser.h"
#include "lua/rewrite/db_script.h"

static int compare_keys(const void *first, const void *second) {
    const struct kw_arg *a = first, *b = second;
    if (a->len != b->len) return a->len < b->len ? -1 : 1;
    return memcmp(a->data, b->data, a->len);
}

/* Returns true for a database script, such as that of KEYS or SORT BY. A mere wrapper declares all of its keys. */
static bool spans_database(const struct kw_arg *argv, size_t argc) {
    size_t start = kw_db_script_args_start(argv, argc);
    if (start == 0) return false;
    const struct kw_command *original = kw_command_resolve(argv + start, argc - start);
    return !original || !(original->traits & KW_TRAIT_SCRIPT_WRAP);
}

static bool uses_keys(const struct kw_command *cmd) {
    return cmd->key_spec_count > 0 || cmd->acl_categories & KW_ACL_KEYSPACE || cmd->flags & KW_CMD_WRITE;
}

/* Returns false if the command can reach keys without naming them. A script counts with the keys that it declares. */
static bool add_keys(struct kw_order_key_set *set, const struct kw_arg *argv, size_t argc) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    if (!cmd || spans_database(argv, argc)) return false;
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    int count = kw_command_keys(cmd, argv, argc, &keys);
    for (unsigned i = 0; i < keys.count; i++) kw_str_append(&set->keys, &argv[keys.pos[i]], sizeof(*argv));
    kw_command_keys_deinit(&keys);
    return count == 0 ? !uses_keys(cmd) : count > 0;
}

void kw_order_key_set_init(struct kw_order_key_set *set, const struct kw_request *req) {
    struct kw_arg rest = kw_frame_chunk(&req->frame), *argv = NULL;
    size_t first = req->plan.flags & KW_REQF_WRAPPED_SCRIPT ? KW_WRAPPED_CALL_ARG : 0;
    *set = (struct kw_order_key_set){0};
    if (req->frame.rest.bytes) {
        kw_str_append(&set->frame, rest.data, rest.len);
        kw_outq_append_to(&req->frame.rest, 0, &set->frame);
        rest = (struct kw_arg){set->frame.data, set->frame.len};
    }
    set->is_unknown = rest.len == 0;
    while (rest.len > 0 && !set->is_unknown) {
        size_t argc = kw_request_parser_next_argv(&rest, &argv);
        set->is_unknown = argc <= first || !add_keys(set, argv + first, argc - first);
    }
    kw_free(argv);
    if (set->keys.len) qsort(set->keys.data, kw_order_key_set_count(set), sizeof(struct kw_arg), compare_keys);
}

void kw_order_key_set_deinit(struct kw_order_key_set *set) {
    kw_str_deinit(&set->frame);
    kw_str_deinit(&set->keys);
}

static bool contains(const struct kw_order_key_set *set, const struct kw_arg *key) {
    if (kw_order_key_set_count(set) == 0) return false;
    return bsearch(key, set->keys.data, kw_order_key_set_count(set), sizeof(*key), compare_keys) != NULL;
}

bool kw_order_key_set_overlaps(const struct kw_order_key_set *set, const struct kw_request *req) {
    struct kw_order_key_set own;
    kw_order_key_set_init(&own, req);
    const struct kw_arg *keys = (const struct kw_arg *)own.keys.data;
    bool overlaps = own.is_unknown || set->is_unknown;
    for (size_t i = 0; i < kw_order_key_set_count(&own) && !overlaps; i++) overlaps = contains(set, &keys[i]);
    kw_order_key_set_deinit(&own);
    return overlaps;
}

/*
 * Plans requests. A single-key command costs one hash and no allocation. Multiple keys are grouped by slot in linear
 * time. Scratch memory grows to fit the largest request and belongs to the calling thread.
 */
#include "cluster/catalog/planner.h"

#include <ctype.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/error.h"
#include "cluster/slot.h"

enum { NAME_SHOWN_BYTES = 128 };

struct kw_planner {
    struct kw_key_positions keys;
    uint32_t generation;
    uint32_t stamp[KW_SLOT_COUNT]; /* part_of_slot[slot] is valid when this equals `generation` */
    uint32_t part_of_slot[KW_SLOT_COUNT];
    struct kw_plan_part *parts;
    uint32_t *order;
    uint32_t *key_part;
    uint32_t cap;
    struct kw_str error;
};

struct kw_planner *kw_planner_new(void) {
    struct kw_planner *planner = kw_calloc(1, sizeof(*planner));
    kw_command_keys_init(&planner->keys);
    return planner;
}

void kw_planner_free(struct kw_planner *planner) {
    if (!planner) return;
    kw_command_keys_deinit(&planner->keys);
    kw_free(planner->parts);
    kw_free(planner->order);
    kw_free(planner->key_part);
    kw_str_deinit(&planner->error);
    kw_free(planner);
}

/* Turns the plan into an error, and returns the buffer for the reply. */
static struct kw_str *error_of(struct kw_planner *planner, struct kw_plan *plan) {
    plan->kind = KW_PLAN_ERROR;
    plan->error = &planner->error;
    return &planner->error;
}

static int clamp_name_len(size_t len) {
    return len > NAME_SHOWN_BYTES ? NAME_SHOWN_BYTES : (int)len;
}

static bool grow(struct kw_planner *planner, uint32_t need) {
    if (need <= planner->cap) return true;
    struct kw_plan_part *parts = kw_realloc_try(planner->parts, need * sizeof(*parts));
    if (parts) planner->parts = parts;
    uint32_t *order = kw_realloc_try(planner->order, need * sizeof(*order));
    if (order) planner->order = order;
    uint32_t *key_part = kw_realloc_try(planner->key_part, need * sizeof(*key_part));
    if (key_part) planner->key_part = key_part;
    if (!parts || !order || !key_part) return false;
    planner->cap = need;
    return true;
}

/* Groups the keys by slot. Parts are in order of first appearance, and keys ascend within each. */
static int group_by_slot(struct kw_planner *planner, const struct kw_arg *argv, struct kw_plan *plan) {
    unsigned n = planner->keys.count;
    if (!grow(planner, n)) return KW_ENOMEM;
    uint32_t generation = ++planner->generation;
    uint32_t part_count = 0;
    for (unsigned i = 0; i < n; i++) {
        const struct kw_arg *key = &argv[planner->keys.pos[i]];
        unsigned slot = kw_slot_of_key(key->data, key->len);
        if (planner->stamp[slot] != generation) {
            planner->stamp[slot] = generation;
            planner->part_of_slot[slot] = part_count;
            planner->parts[part_count++] = (struct kw_plan_part){.slot = (uint16_t)slot};
        }
        planner->key_part[i] = planner->part_of_slot[slot];
        planner->parts[planner->key_part[i]].key_count++;
    }
    uint32_t start = 0;
    for (uint32_t p = 0; p < part_count; p++) {
        planner->parts[p].start = start;
        start += planner->parts[p].key_count;
        planner->parts[p].key_count = 0;
    }
    for (unsigned i = 0; i < n; i++) {
        struct kw_plan_part *part = &planner->parts[planner->key_part[i]];
        planner->order[part->start + part->key_count++] = i;
    }
    plan->kind = KW_PLAN_SPLIT;
    plan->part_count = part_count;
    plan->parts = planner->parts;
    plan->order = planner->order;
    plan->key_part = planner->key_part;
    return 0;
}

/*
 * Each stream is read separately, so an option that limits the entire reply, such as MAXCOUNT, would apply to each of
 * them. Returns true if all options are known to work for one stream at a time. module/txn/emulator/ has the same list.
 */
static bool has_only_stream_options(const struct kw_arg *argv, size_t streams_at) {
    for (size_t i = 1; i < streams_at; i++) {
        if (kw_arg_is(&argv[i], "group"))
            i += 2;
        else if (kw_arg_is(&argv[i], "count") || kw_arg_is(&argv[i], "block") || kw_arg_is(&argv[i], "claim"))
            i++;
        else if (!kw_arg_is(&argv[i], "noack"))
            return false;
    }
    return true;
}

/* Splits a cross-slot request if the command allows it, and marks it as cross-slot otherwise. */
static void plan_cross_slot(struct kw_planner *planner, const struct kw_command *cmd, const struct kw_arg *argv,
                            size_t argc, struct kw_plan *plan) {
    if (cmd->extractor == KW_EXTRACT_XREAD && !has_only_stream_options(argv, planner->keys.pos[0] - 1)) {
        kw_str_resp_error(error_of(planner, plan), "ERR syntax error");
    } else if (plan->serve != KW_SERVE_SPLIT_GET && plan->serve != KW_SERVE_SPLIT_SET &&
               plan->serve != KW_SERVE_SPLIT_SUM) {
        kw_str_resp_error(error_of(planner, plan), "CROSSSLOT Keys in request don't hash to the same slot");
        plan->cross_slot = true;
    } else if (plan->serve == KW_SERVE_SPLIT_SET && argc % 2 == 0) {
        /* The last key has no value. Redis checks this before it checks slots. */
        kw_planner_arity_error(error_of(planner, plan), cmd);
    } else if (group_by_slot(planner, argv, plan) != 0) {
        kw_str_resp_error(error_of(planner, plan), "ERR out of memory");
    }
}

static bool needs_private_link(enum kw_serve serve) {
    return serve == KW_SERVE_BLOCKING || serve == KW_SERVE_WATCH;
}

static void plan_by_keys(struct kw_planner *planner, const struct kw_command *cmd, const struct kw_arg *argv,
                         size_t argc, struct kw_plan *plan) {
    const struct kw_key_positions *keys = &planner->keys;
    const struct kw_arg *first = &argv[keys->pos[0]];
    unsigned slot = kw_slot_of_key(first->data, first->len);
    plan->kind = needs_private_link(plan->serve) ? KW_PLAN_EXCLUSIVE : KW_PLAN_FORWARD;
    plan->slot = (int)slot;
    for (unsigned i = 1; i < keys->count; i++) {
        const struct kw_arg *key = &argv[keys->pos[i]];
        if (kw_slot_of_key(key->data, key->len) != slot) {
            plan_cross_slot(planner, cmd, argv, argc, plan);
            return;
        }
    }
}

/* XREAD and XREADGROUP block only with the BLOCK option. */
static bool stream_read_blocks(const struct kw_arg *argv, size_t argc) {
    for (size_t i = 1; i < argc; i++) {
        /* This runs for every stream read, so the first letter is compared before any call. */
        int first = argv[i].data && argv[i].len ? argv[i].data[0] | 0x20 : 0;
        if (first == 's' && kw_arg_is(&argv[i], "streams")) break;
        if (first == 'g' && kw_arg_is(&argv[i], "group")) i += 2; /* its names can look like options */
        if (first == 'b' && kw_arg_is(&argv[i], "block")) return true;
    }
    return false;
}

/* Parses a slot number. Returns -1 if it is invalid, in which case a node rejects the command. */
static int slot_argument(const struct kw_arg *arg) {
    uint64_t slot;
    return arg->len <= 5 && kw_arg_uint(*arg, KW_SLOT_COUNT - 1, &slot) ? (int)slot : -1;
}

/* Rejects a command whose keys cannot be determined. Forwarding it could run it on the wrong node. */
static void plan_no_key_found(struct kw_planner *planner, const struct kw_command *cmd, size_t argc,
                              struct kw_plan *plan) {
    if (argc < 2) {
        kw_planner_arity_error(error_of(planner, plan), cmd);
    } else {
        kw_str_resp_error(error_of(planner, plan),
                          "ERR syntax error: '%s' has no key, or the number of keys does not match its arguments",
                          cmd->name);
    }
}

static void plan_keyless(struct kw_planner *planner, const struct kw_command *cmd, struct kw_plan *plan) {
    if (plan->serve == KW_SERVE_ANY || kw_command_is_help(cmd) ||
        (cmd->flags & (KW_CMD_MOVABLEKEYS | KW_CMD_READONLY | KW_CMD_WRITE))) {
        plan->kind = KW_PLAN_FORWARD;
        return;
    }
    kw_str_resp_error(error_of(planner, plan), "ERR '%s' is not supported through Keyway", cmd->name);
}

static bool is_other_database(const struct kw_arg *arg) {
    if (!arg->data || arg->len == 0 || arg->data[0] < '1') return false;
    for (size_t i = 0; i < arg->len; i++) {
        if (arg->data[i] < '0' || arg->data[i] > '9') return false;
    }
    return true;
}

/*
 * Returns true for COPY ... DB n with n other than 0. Cluster nodes reject this with the same message, unless they
 * support multiple databases. A non-numeric argument is left for the node to reject.
 */
static bool leaves_database(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    if (argc < 5 || !(cmd->traits & KW_TRAIT_DATABASE)) return false;
    for (size_t i = 3; i + 1 < argc; i++) {
        if (kw_arg_is(&argv[i], "db") && is_other_database(&argv[i + 1])) return true;
    }
    return false;
}

void kw_planner_plan(struct kw_planner *planner, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                     struct kw_plan *plan) {
    *plan = (struct kw_plan){.serve = cmd->serving->how, .slot = -1};
    kw_str_clear(&planner->error);
    switch (plan->serve) {
    case KW_SERVE_LOCAL: plan->kind = KW_PLAN_LOCAL; return;
    case KW_SERVE_SHARDS: plan->kind = KW_PLAN_SHARDS; return;
    case KW_SERVE_REJECTED:
        kw_str_resp_error(error_of(planner, plan), "ERR '%s' is not supported through Keyway: %s", cmd->name,
                          cmd->serving->why);
        return;
    case KW_SERVE_SLOT:
        plan->kind = KW_PLAN_FORWARD;
        plan->slot = slot_argument(&argv[2]);
        return;
    case KW_SERVE_PUBLISH:
        /* A shard channel is not a key, but is routed by the slot of its name. */
        plan->kind = KW_PLAN_FORWARD;
        if (cmd->first_key > 0) plan->slot = (int)kw_slot_of_key(argv[1].data, argv[1].len);
        return;
    default: break;
    }
    if (cmd->keys_simple && cmd->first_key == 1 && cmd->last_key == 1) {
        plan->kind = needs_private_link(plan->serve) ? KW_PLAN_EXCLUSIVE : KW_PLAN_FORWARD;
        plan->slot = (int)kw_slot_of_key(argv[1].data, argv[1].len);
        return;
    }
    int count = kw_command_keys(cmd, argv, argc, &planner->keys);
    plan->key_count = planner->keys.count;
    plan->keys = planner->keys.pos;
    if (count == KW_ENOMEM) {
        kw_str_resp_error(error_of(planner, plan), "ERR out of memory");
    } else if (KW_UNLIKELY(count < 0 && cmd->origin == KW_COMMAND_LEARNED && !(cmd->traits & KW_TRAIT_NEWER))) {
        plan_no_key_found(planner, cmd, argc, plan);
    } else if (count <= 0) {
        /* No keys were found. If the request is invalid, the node reports the error. */
        plan_keyless(planner, cmd, plan);
    } else if (KW_UNLIKELY(cmd->first_key == 1 && cmd->last_key == 2 && leaves_database(cmd, argv, argc))) {
        kw_str_resp_error(error_of(planner, plan), "ERR Copying to another database is not allowed in cluster mode");
    } else {
        plan_by_keys(planner, cmd, argv, argc, plan);
        if (plan->kind == KW_PLAN_EXCLUSIVE && cmd->serving->timeout == KW_TIMEOUT_AFTER_BLOCK &&
            !stream_read_blocks(argv, argc)) {
            plan->kind = KW_PLAN_FORWARD;
        }
    }
}

int kw_planner_plan_early(struct kw_planner *planner, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, size_t have, int *slot) {
    if (cmd->serving->how == KW_SERVE_LOCAL || cmd->serving->how == KW_SERVE_REJECTED ||
        cmd->serving->how == KW_SERVE_SHARDS) {
        return 0;
    }
    int known = kw_command_keys_early(cmd, argv, argc, have, &planner->keys);
    if (known <= 0 || planner->keys.count == 0) return 0;
    struct kw_plan plan = {.serve = KW_SERVE_KEYS};
    kw_str_clear(&planner->error);
    for (unsigned i = 0; i < planner->keys.count; i++) {
        if (!argv[planner->keys.pos[i]].data) return 0;
    }
    plan_by_keys(planner, cmd, argv, argc, &plan);
    *slot = plan.slot;
    return plan.kind == KW_PLAN_FORWARD;
}

void kw_planner_unknown_error(struct kw_str *out, const struct kw_arg *argv, size_t argc) {
    if (argc == 1 && kw_dialect_has(KW_DIALECT_SHORT_UNKNOWN)) {
        kw_str_resp_error(out, "ERR unknown command '%.*s'", clamp_name_len(argv[0].len), argv[0].data);
        return;
    }
    struct kw_str args = {0};
    for (size_t i = 1; i < argc && args.len < NAME_SHOWN_BYTES; i++) {
        int remaining = (int)(NAME_SHOWN_BYTES - args.len);
        int len = argv[i].len < (size_t)remaining ? (int)argv[i].len : remaining;
        kw_str_printf(&args, "'%.*s' ", argv[i].data ? len : 0, argv[i].data ? argv[i].data : "");
    }
    kw_str_resp_error(out, "ERR unknown command '%.*s', with args beginning with: %s", clamp_name_len(argv[0].len),
                      argv[0].data, args.data ? args.data : "");
    kw_str_deinit(&args);
}

void kw_planner_unknown_sub_error(struct kw_str *out, const struct kw_command *container, const struct kw_arg *argv) {
    struct kw_str upper = {0};
    for (const char *c = container->name; *c; c++) kw_str_printf(&upper, "%c", toupper((unsigned char)*c));
    kw_str_resp_error(out, "ERR unknown subcommand '%.*s'. Try %s HELP.", clamp_name_len(argv[1].len),
                      argv[1].data ? argv[1].data : "", upper.data);
    kw_str_deinit(&upper);
}

void kw_planner_arity_error(struct kw_str *out, const struct kw_command *cmd) {
    kw_str_resp_error(out, "ERR wrong number of arguments for '%s' command", cmd->name);
}

/* Only the commands named here are known to be harmless. Any other one depends on what a blocked client takes. */
#include "cluster/catalog/queue_use.h"

#include <string.h>

#include "cluster/catalog/command.h"

/* With `~`, a stream exceeds its cap by up to one node. This is the default of stream-node-max-entries. */
enum { STREAM_NODE_ENTRIES = 100 };

static bool is_named(const struct kw_command *cmd, const char *name) {
    return strcmp(cmd->name, name) == 0;
}

static struct kw_queue_use with_effects(unsigned effects) {
    return (struct kw_queue_use){.effects = (uint8_t)effects};
}

static struct kw_queue_use with_cap(unsigned long long length) {
    return (struct kw_queue_use){.effects = KW_QUEUE_CAPS, .cap = length < UINT32_MAX ? (uint32_t)length : UINT32_MAX};
}

/* Recognizes LTRIM key 0 N and LTRIM key -N -1. */
static struct kw_queue_use list_trim(const struct kw_arg *argv, size_t argc) {
    long long start, stop;
    if (argc == 4 && kw_arg_int(&argv[2], &start) && kw_arg_int(&argv[3], &stop)) {
        if (start == 0 && stop >= 0) return with_cap((unsigned long long)stop + 1);
        if (start < 0 && stop == -1) return with_cap(-(unsigned long long)start);
    }
    return with_effects(KW_QUEUE_DEPENDS);
}

/* Reads the options of XADD or XTRIM. */
static struct kw_queue_use stream_trim(const struct kw_arg *argv, size_t argc) {
    if (argc == 0) return with_effects(KW_QUEUE_TRIMS);
    for (size_t i = 2; i + 1 < argc && !kw_arg_is(&argv[i], "*"); i++) {
        if (kw_arg_is(&argv[i], "minid")) return with_effects(KW_QUEUE_TRIMS);
        if (!kw_arg_is(&argv[i], "maxlen")) continue;
        bool has_operator = kw_arg_is(&argv[i + 1], "~") || kw_arg_is(&argv[i + 1], "=");
        size_t at = has_operator ? i + 2 : i + 1;
        long long length;
        if (at < argc && kw_arg_int(&argv[at], &length) && length >= 0) return with_cap((unsigned long long)length);
    }
    return with_effects(0);
}

static bool sets_ttl(const struct kw_command *cmd) {
    return is_named(cmd, "expire") || is_named(cmd, "pexpire");
}

/* A TTL that is not positive deletes the key. */
static struct kw_queue_use relative_expiration(const struct kw_arg *argv, size_t argc) {
    long long ttl;
    bool keeps_key = argc > 2 && kw_arg_int(&argv[2], &ttl) && ttl > 0;
    return with_effects(keeps_key ? 0 : KW_QUEUE_DEPENDS);
}

static struct kw_queue_use use_when_merged(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    const uint64_t queue_categories = KW_ACL_LIST | KW_ACL_SORTEDSET | KW_ACL_GEO | KW_ACL_STREAM | KW_ACL_KEYSPACE;
    if (cmd->flags & KW_CMD_MODULE) return with_effects(KW_QUEUE_FEEDS | KW_QUEUE_DEPENDS);
    if (!(cmd->acl_categories & queue_categories)) return with_effects(KW_QUEUE_DEPENDS);
    /* A stream's readers leave its entries in place. */
    if (!(cmd->flags & KW_CMD_WRITE)) return with_effects(cmd->acl_categories & KW_ACL_STREAM ? 0 : KW_QUEUE_DEPENDS);

    if (is_named(cmd, "xadd")) {
        struct kw_queue_use use = stream_trim(argv, argc);
        use.effects |= KW_QUEUE_FEEDS;
        use.appended = 1;
        return use;
    }
    if (is_named(cmd, "lpush") || is_named(cmd, "rpush"))
        return (struct kw_queue_use){.effects = KW_QUEUE_FEEDS, .appended = argc > 2 ? (uint32_t)argc - 2 : 1};
    if (is_named(cmd, "ltrim")) return list_trim(argv, argc);
    if (is_named(cmd, "xtrim")) return stream_trim(argv, argc);
    if (sets_ttl(cmd)) return relative_expiration(argv, argc);
    if (is_named(cmd, "xack")) return with_effects(0);
    return with_effects(KW_QUEUE_FEEDS | KW_QUEUE_DEPENDS);
}

struct kw_queue_use kw_queue_use_of_command(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    struct kw_queue_use use = use_when_merged(cmd, argv, argc);
    bool may_remove = cmd->flags & KW_CMD_WRITE && use.effects & ~KW_QUEUE_FEEDS;
    if (may_remove && cmd->acl_categories & (KW_ACL_LIST | KW_ACL_SORTEDSET | KW_ACL_KEYSPACE))
        use.effects |= KW_QUEUE_REMOVES;
    return use;
}

uint8_t kw_queue_use_effects_in_script(const struct kw_command *cmd, bool is_second_arg_positive) {
    if (sets_ttl(cmd) && is_second_arg_positive) return 0;
    return kw_queue_use_of_command(cmd, NULL, 0).effects;
}

void kw_queue_use_add_command(struct kw_queue_use *use, struct kw_queue_use command) {
    bool is_lowest_cap = !(use->effects & KW_QUEUE_CAPS) || command.cap < use->cap;
    if (command.effects & KW_QUEUE_CAPS && is_lowest_cap) use->cap = command.cap;
    use->appended += command.appended;
    use->effects |= command.effects;
}

void kw_queue_use_merge(struct kw_queue_use *use, struct kw_queue_use later) {
    use->later_effects |= use->effects & KW_QUEUE_FEEDS ? later.effects : later.later_effects;
    kw_queue_use_add_command(use, later);
}

uint32_t kw_queue_use_safe_length(struct kw_queue_use use) {
    if (!(use.later_effects & ~KW_QUEUE_FEEDS)) return 0;
    /* This includes a first request such as RENAME, whose elements are not counted. */
    if (use.effects & KW_QUEUE_DEPENDS) return KW_QUEUE_NEVER_SAFE;
    if (use.later_effects & KW_QUEUE_CAPS && use.cap < use.appended) return KW_QUEUE_NEVER_SAFE;
    /* A stream's length shows how much the earlier trims have left, and thus that the new entries fit. */
    return use.later_effects & KW_QUEUE_TRIMS ? use.appended + STREAM_NODE_ENTRIES : 0;
}

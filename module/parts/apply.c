/* Applies the steps of a part. Whatever they are, they can change only the copy. */
#include "module/parts/internal.h"

static void require(struct kw_part *part, bool condition) {
    if (!condition && !part->error.len)
        part->error = TEXT("-ERR The copy of a large value differs from the original\r\n");
}

static void run_command(struct kw_part *part, struct kw_text copy, struct kw_text_list step) {
    size_t key = kw_text_is(step.items[0], "xgroup") ? 2 : 1;
    struct kw_text_list head = key == 2 ? LIST(step.items[0], step.items[1], copy) : LIST(step.items[0], copy);
    (void)kw_part_call(part, kw_part_join(part, head, (struct kw_text_list){step.items + key, step.count - key}));
}

/* UNLINK would take more arguments for keys. */
static void unlink_copy(struct kw_part *part, struct kw_text copy, struct kw_text_list step) {
    run_command(part, copy, (struct kw_text_list){step.items, 1});
}

/* expect type length */
static void expect_length(struct kw_part *part, struct kw_text copy, struct kw_text_list step) {
    const struct kw_part_value_type *type = kw_part_value_type_named(step.items[1]);
    struct kw_text reply =
        type ? kw_part_call(part, LIST({type->length_command, strlen(type->length_command)}, copy)) : TEXT("");
    require(part, kw_text_equals(kw_reply_head(reply).text, step.items[2]));
}

/* expect-pending group count */
static void expect_pending(struct kw_part *part, struct kw_text copy, struct kw_text_list step) {
    struct kw_text_list summary = kw_part_elements(part, LIST(TEXT("XPENDING"), copy, step.items[1]));
    require(part, kw_text_equals(kw_reply_head(kw_text_list_at(summary, 0)).text, step.items[2]));
}

/* trim-below|trim-above score member */
static void trim(struct kw_part *part, struct kw_text copy, struct kw_text_list step) {
    bool is_above = kw_text_is(step.items[0], "trim-above");
    (void)kw_part_call(part, LIST(TEXT("ZADD"), copy, step.items[1], step.items[2]));
    long long count = kw_part_integer(part, LIST(is_above ? TEXT("ZREVRANK") : TEXT("ZRANK"), copy, step.items[2]));
    if (count <= 0) return;
    (void)kw_part_call(part, LIST(TEXT("ZREMRANGEBYRANK"), copy, kw_part_number(part, is_above ? -count : 0),
                                  kw_part_number(part, is_above ? -1 : count - 1)));
}

/* set-consumers group [name ...] */
static void set_consumers(struct kw_part *part, struct kw_text copy, struct kw_text_list step) {
    struct kw_text group = step.items[1];
    struct kw_arena_map wanted = {0};
    struct kw_text_list existing = kw_part_elements(part, LIST(TEXT("XINFO"), TEXT("CONSUMERS"), copy, group));
    for (size_t i = 2; i < step.count; i++) {
        (void)kw_arena_map_put(&wanted, part->arena, step.items[i], sizeof(struct kw_text));
        (void)kw_part_call(part, LIST(TEXT("XGROUP"), TEXT("CREATECONSUMER"), copy, group, step.items[i]));
    }
    for (size_t i = 0; i < existing.count; i++) {
        struct kw_text name = kw_reply_string(kw_text_list_at(kw_reply_elements(part->arena, existing.items[i]), 1));
        if (!kw_arena_map_get(&wanted, name))
            (void)kw_part_call(part, LIST(TEXT("XGROUP"), TEXT("DELCONSUMER"), copy, group, name));
    }
}

/* set-pending group first last [id consumer time count ...] replaces a range. XCLAIM would drop a deleted entry. */
static void set_pending(struct kw_part *part, struct kw_text copy, struct kw_text_list step) {
    enum { ID, CONSUMER, TIME, COUNT, FIELDS };
    struct {
        struct kw_text id, consumer;
        bool is_pending;
    } * entry;
    struct kw_text group = step.items[1];
    struct kw_arena_map wanted = {0};
    for (size_t i = 4; i + FIELDS <= step.count; i += FIELDS)
        (void)kw_arena_map_put(&wanted, part->arena, step.items[i], sizeof(*entry));
    struct kw_text_list old = kw_part_elements(
        part, LIST(TEXT("XPENDING"), copy, group, step.items[2], step.items[3], kw_part_number(part, INT64_MAX)));
    for (size_t i = 0; i < old.count; i++) {
        struct kw_text_list row = kw_reply_elements(part->arena, old.items[i]);
        struct kw_text id = kw_reply_string(kw_text_list_at(row, ID));
        if ((entry = kw_arena_map_get(&wanted, id))) {
            entry->is_pending = true;
            entry->consumer = kw_reply_string(kw_text_list_at(row, CONSUMER));
        } else {
            (void)kw_part_call(part, LIST(TEXT("XACK"), copy, group, id));
        }
    }
    for (size_t i = 4; i + FIELDS <= step.count; i += FIELDS) {
        const struct kw_text *row = step.items + i;
        struct kw_text_list claim = LIST(TEXT("XCLAIM"), copy, group, row[CONSUMER], TEXT("0"), row[ID], TEXT("TIME"),
                                         row[TIME], TEXT("RETRYCOUNT"), row[COUNT], TEXT("FORCE"), TEXT("JUSTID"));
        struct kw_text_list release = LIST(TEXT("XNACK"), copy, group, TEXT("FAIL"), TEXT("IDS"), TEXT("1"), row[ID],
                                           TEXT("RETRYCOUNT"), row[COUNT], TEXT("FORCE"));
        entry = kw_arena_map_get(&wanted, row[ID]);
        if (entry->is_pending && kw_part_integer(part, LIST(TEXT("XRANGE"), copy, row[ID], row[ID])) == 0)
            require(part, kw_text_equals(entry->consumer, row[CONSUMER]));
        else
            require(part, kw_part_integer(part, row[TIME].len ? claim : release) == 1);
    }
}

static const struct {
    const char *name;
    size_t min_count; /* of the step's items */
    void (*run)(struct kw_part *part, struct kw_text copy, struct kw_text_list step);
} operations[] = {
    {"restore", 1, run_command},     {"xadd", 1, run_command},       {"unlink", 1, unlink_copy},
    {"zadd", 1, run_command},        {"zrem", 1, run_command},       {"hset", 1, run_command},
    {"hdel", 1, run_command},        {"hpexpireat", 1, run_command}, {"sadd", 1, run_command},
    {"srem", 1, run_command},        {"rpush", 1, run_command},      {"lpush", 1, run_command},
    {"ltrim", 1, run_command},       {"set", 1, run_command},        {"setrange", 1, run_command},
    {"xdel", 1, run_command},        {"xtrim", 1, run_command},      {"xsetid", 1, run_command},
    {"xcfgset", 1, run_command},     {"xgroup", 2, run_command},     {"pexpireat", 1, run_command},
    {"persist", 1, run_command},     {"expect", 3, expect_length},   {"expect-pending", 3, expect_pending},
    {"trim-below", 3, trim},         {"trim-above", 3, trim},        {"set-consumers", 2, set_consumers},
    {"set-pending", 4, set_pending}, {"lset", 1, run_command},       {"linsert", 1, run_command},
    {"lrem", 1, run_command},
};

void kw_part_apply(struct kw_part *part, struct kw_text copy, struct kw_text steps) {
    enum { OPERATIONS = KW_ARRAY_LEN(operations) };
    while (steps.len && !part->error.len) {
        struct kw_text_list step = kw_reply_read_strings(part->arena, &steps);
        size_t i = 0;
        while (i < OPERATIONS && !kw_text_is(kw_text_list_at(step, 0), operations[i].name)) i++;
        if (i < OPERATIONS && step.count >= operations[i].min_count)
            operations[i].run(part, copy, step);
        else
            part->error = TEXT("-ERR invalid part\r\n");
    }
}

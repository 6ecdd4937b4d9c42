/* Every rule errs toward dropping a base, which makes the shard unrestorable until its next one. */
#include "cli/backup/log/positions.h"

#include "cli/backup/log/segment.h"

static void set_number(json_t *object, const char *name, int64_t number) {
    json_object_set_new(object, name, json_integer(number));
}

static json_t *shards_of(const json_t *positions) {
    return json_object_get(positions, "shards");
}

json_t *kw_positions_new(void) {
    return json_pack("{s{}}", "shards");
}

json_t *kw_positions_shard(const json_t *positions, const char *shard) {
    return json_object_get(shards_of(positions), shard);
}

json_t *kw_positions_base(const json_t *positions, const char *shard) {
    return json_object_get(kw_positions_shard(positions, shard), "base");
}

static json_t *new_shard(const json_t *source, const char *offset_name) {
    return json_pack("{ss sI sI}", "replid", kw_segment_text(source, "replid"), "end",
                     (json_int_t)kw_segment_number(source, offset_name), "migrations",
                     (json_int_t)kw_segment_number(source, "migrations"));
}

json_t *kw_positions_adopt(const json_t *positions) {
    json_t *copy = kw_positions_new(), *shard;
    const char *number;
    json_object_foreach(shards_of(positions), number, shard)
        json_object_set_new(shards_of(copy), number, new_shard(shard, "end"));
    return copy;
}

static bool has_replid(const json_t *shard, const json_t *head, const char *name) {
    return shard != NULL && strcmp(kw_segment_text(shard, "replid"), kw_segment_text(head, name)) == 0;
}

/* Returns the offset from which the base's stream has the shard's current replication ID. */
static int64_t start_of_history(const json_t *base) {
    const json_t *path = json_object_get(base, "path");
    size_t count = json_array_size(path);
    return count > 0 ? kw_segment_number(json_array_get(path, count - 1), "until") : kw_segment_number(base, "offset");
}

/*
 * A failover. The old primary may have sent more than its successor has. Those bytes stay in the log, because the
 * restore points in them are states that the cluster has had. The later points skip them.
 */
static json_t *branch(const json_t *shard, const json_t *head) {
    json_t *next = new_shard(head, "offset"), *base = json_object_get(shard, "base");
    int64_t offset = kw_segment_number(head, "offset");
    bool continues = has_replid(shard, head, "parent") && offset <= kw_segment_number(shard, "end");
    if (base == NULL || !continues || offset < start_of_history(base)) return next;
    base = json_deep_copy(base);
    json_array_append_new(json_object_get(base, "path"),
                          json_pack("{ss sI}", "replid", kw_segment_text(head, "parent"), "until", (json_int_t)offset));
    json_object_set_new(next, "base", base);
    return next;
}

static void add_data(json_t *positions, const char *number, const json_t *head) {
    int64_t offset = kw_segment_number(head, "offset");
    const json_t *shard = kw_positions_shard(positions, number);
    if (!has_replid(shard, head, "replid") || offset != kw_segment_number(shard, "end"))
        json_object_set_new(shards_of(positions), number, new_shard(head, "offset"));
    set_number(kw_positions_shard(positions, number), "end", offset + kw_segment_number(head, "size"));
}

void kw_positions_apply(json_t *positions, const json_t *head, int64_t segment) {
    KW_ASSERT(json_is_object(shards_of(positions)));
    const char *number = kw_segment_text(head, "shard");
    json_t *shard = kw_positions_shard(positions, number);
    if (kw_segment_is(head, "data")) {
        add_data(positions, number, head);
    } else if (kw_segment_is(head, "point")) {
        set_number(positions, "point", kw_segment_number(head, "time"));
    } else if (kw_segment_is(head, "start")) {
        if (shard != NULL) set_number(positions, "gap", kw_segment_number(head, "time"));
        json_object_set_new(shards_of(positions), number, new_shard(head, "offset"));
    } else if (kw_segment_is(head, "branch")) {
        json_object_set_new(shards_of(positions), number, branch(shard, head));
    } else if (kw_segment_is(head, "base") && has_replid(shard, head, "replid")) {
        json_t *base = json_deep_copy(head);
        json_object_set_new(base, "path", json_array());
        json_object_set_new(shard, "base", base);
    } else if (kw_segment_is(head, "drop")) {
        json_object_del(shards_of(positions), number);
    } else if (kw_segment_is(head, "metadata")) {
        set_number(positions, "metadata", segment);
    }
}

bool kw_positions_can_restore(const json_t *positions, const json_t *point) {
    const json_t *cuts = json_object_get(point, "shards");
    for (size_t i = 0; i < json_array_size(cuts); i++) {
        const json_t *cut = json_array_get(cuts, i);
        const json_t *shard = kw_positions_shard(positions, kw_segment_text(cut, "shard"));
        const json_t *base = json_object_get(shard, "base");
        int64_t offset = kw_segment_number(cut, "offset");
        if (base == NULL || !has_replid(shard, cut, "replid")) return false;
        if (offset < start_of_history(base) || offset > kw_segment_number(shard, "end")) return false;
    }
    return json_array_size(cuts) > 0 && kw_segment_number(positions, "metadata") > 0;
}

int64_t kw_positions_first_needed(const json_t *positions) {
    int64_t first = kw_segment_number(positions, "metadata");
    const char *number;
    json_t *shard;
    json_object_foreach(shards_of(positions), number, shard) {
        int64_t segment = kw_segment_number(json_object_get(shard, "base"), "segment");
        if (segment < first) first = segment;
    }
    return first;
}

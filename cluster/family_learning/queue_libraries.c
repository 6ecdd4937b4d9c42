/*
 * Under its default prefix, a library is recognized by any two of its keys. Under another prefix, which the rest of the
 * application may share, it takes an operation on several keys with the library's own words. The nodes then also check
 * that the keys which look like jobs are jobs (module/families.c).
 */
#include "cluster/family_learning/queue_libraries.h"

#include <stdio.h>
#include <string.h>

#include "base/family_patterns.h"

enum { COMPANIONS_MIN = 3 };

/* All fields after the name are shapes (base/family_patterns.h). A name that they omit only makes its operations
 * slower.
 */
/* clang-format off */
static const struct library {
    const char *name, *default_prefix, *shapes;
    const char *anchor, *companions; /* NULL if the prefix cannot be changed */
} libraries[] = {
    {NULL, NULL, NULL, NULL, NULL},
    {"bullmq", "bull:%", /* also Bull */
     ":#,:%:lock,:%:logs,:%:dependencies,:%:processed,:%:failed,:%:unsuccessful,:repeat:*,:de:*,:metrics:*;"
     ":wait,:paused,:active,:completed,:failed,:delayed,:priority,:prioritized,:waiting-children,:events",
     ":wait", ":paused,:meta,:meta-paused,:id,:events,:marker,:stalled,:stalled-check,:priority,:prioritized,:pc,:limiter,:delayed"},
    {"kue", "q",
     ":job:#,:job:%:log;:jobs,:jobs:*,:#:jobs,:#:%:jobs,:#:%:%:jobs,:ids,:stats:work-time,:settings",
     ":jobs:inactive", ":job:%,:jobs:%:inactive,:jobs:%:%:inactive,:*:jobs"},
    {"rq", "rq",
     ":job:*,:worker:*,:results:*,:execution*,:group*;:queue:*,:queues,:workers*,:wip:*,:finished:*,:failed:*,"
     ":deferred:*,:scheduled:*,:canceled:*,:suspended,:clean_registries:*,:scheduler*,:registry:*",
     NULL, NULL},
    {"saq", "saq",
     ":job:*,:abort:*;:*:queued,:*:active,:*:incomplete,:*:schedule,:*:sweep,:*:stats,:%:stats:*,:%:worker_info:*",
     NULL, NULL},
};

const struct kw_queue_marker kw_queue_markers[] = {
    {"bullmq", "*",      ":meta",       "HGET %b:meta opts.maxLenEvents", ""},
    {"bullmq", "*",      ":meta",       "HGET %b:meta version",           "bullmq"},
    {"bullmq", "bull:%", ":id",         "TYPE %b:id",                     "string"},
    {"kue",    "*",      ":job:types",  "TYPE %b:ids",                    "string"},
    {"rq",     "rq",     ":queues",     "TYPE %b:queues",                 "set"},
    {"saq",    "saq:*",  ":incomplete", "TYPE %b:incomplete",             "zset"},
    {"saq",    "saq:*",  ":stats",      "TYPE %b:stats",                  "zset"},
    {0},
};
/* clang-format on */

static bool has_shape(const char *shapes, struct kw_arg text) {
    return kw_shapes_find(kw_arg_of(shapes), text).data != NULL;
}

static bool has_default_prefix(const struct kw_queue *queue) {
    return has_shape(libraries[queue->library].default_prefix, kw_arg_of(queue->prefix));
}

/* A prefix must fit into a pattern, and between a shell's single quotes. */
static bool set_queue(struct kw_queue *queue, const struct library *library, struct kw_arg prefix) {
    if (prefix.len == 0 || prefix.len >= sizeof(queue->prefix) || prefix.data[0] == '-') return false;
    for (size_t i = 0; i < prefix.len; i++) {
        if ((unsigned char)prefix.data[i] < ' ' || strchr("{}*'\x7f", prefix.data[i])) return false;
    }
    *queue = (struct kw_queue){(uint8_t)(library - libraries), {0}};
    memcpy(queue->prefix, prefix.data, prefix.len);
    return true;
}

bool kw_queue_is_group(const char *prefix) {
    return strchr(prefix, '*') != NULL;
}

bool kw_queue_find_group(const struct kw_queue *queue, struct kw_queue *group) {
    const char *prefix = libraries[queue->library].default_prefix;
    if (!prefix || !strchr(prefix, '%') || !has_default_prefix(queue)) return false;
    *group = (struct kw_queue){queue->library, {0}};
    snprintf(group->prefix, sizeof(group->prefix), "%.*s*", (int)strcspn(prefix, "%"), prefix);
    return true;
}

bool kw_queue_init(struct kw_queue *queue, struct kw_arg name, struct kw_arg prefix) {
    for (const struct library *library = libraries + 1; library < libraries + KW_ARRAY_LEN(libraries); library++) {
        struct kw_queue member;
        if (!kw_arg_is(&name, library->name)) continue;
        if (set_queue(queue, library, prefix)) return library->anchor || has_default_prefix(queue);
        return set_queue(&member, library, kw_arg_of(library->default_prefix)) && kw_queue_find_group(&member, queue) &&
               kw_arg_equals(prefix, queue->prefix);
    }
    return false;
}

bool kw_queue_is_valid(const struct kw_queue *queue) {
    struct kw_queue copy;
    return queue->library > 0 && queue->library < KW_ARRAY_LEN(libraries) &&
           memchr(queue->prefix, '\0', sizeof(queue->prefix)) &&
           kw_queue_init(&copy, kw_arg_of(kw_queue_library(queue)), kw_arg_of(queue->prefix));
}

/* Counts the names that consist of the prefix and one of the shapes, and have no hash tag. */
static size_t count_names(const struct kw_arg *names, size_t count, struct kw_arg prefix, const char *shapes) {
    size_t found = 0;
    for (const struct kw_arg *name = names; name < names + count; name++) {
        found += name->len > prefix.len && memcmp(name->data, prefix.data, prefix.len) == 0 &&
                 has_shape(shapes, (struct kw_arg){name->data + prefix.len, name->len - prefix.len}) &&
                 !memchr(name->data, '{', name->len);
    }
    return found;
}

/* Returns the start of the name that has as many segments as `like`. */
static struct kw_arg first_segments(struct kw_arg name, const char *like) {
    size_t len = 0;
    for (; len < name.len; len++) {
        if (name.data[len] != ':') continue;
        if (!(like = strchr(like, ':'))) break;
        like++;
    }
    return (struct kw_arg){name.data, len};
}

static bool recognize(const struct library *library, const struct kw_arg *names, size_t count, struct kw_queue *queue) {
    for (const struct kw_arg *name = names; library->anchor && name < names + count; name++) {
        if (name->len <= strlen(library->anchor)) continue;
        struct kw_arg prefix = {name->data, name->len - strlen(library->anchor)};
        if (count_names(name, 1, prefix, library->anchor) &&
            count_names(names, count, prefix, library->companions) >= COMPANIONS_MIN)
            return set_queue(queue, library, prefix);
    }
    struct kw_arg prefix = first_segments(names[0], library->default_prefix);
    return has_shape(library->default_prefix, prefix) && count_names(names, count, prefix, library->shapes) >= 2 &&
           set_queue(queue, library, prefix);
}

bool kw_queue_recognize(const struct kw_arg *names, size_t count, struct kw_queue *queue) {
    for (size_t i = 1; i < KW_ARRAY_LEN(libraries) && count >= 2; i++) {
        if (recognize(&libraries[i], names, count, queue)) return true;
    }
    return false;
}

/* A library with a fixed prefix has one family for all of its queues. */
bool kw_queue_of_marker(const struct kw_queue_marker *marker, struct kw_arg name, struct kw_queue *queue) {
    size_t suffix_len = strlen(marker->suffix);
    if (name.len <= suffix_len) return false;
    struct kw_arg stem = {name.data, name.len - suffix_len}, library = kw_arg_of(marker->library);
    if (!count_names(&name, 1, stem, marker->suffix) || !has_shape(marker->stem, stem)) return false;
    if (kw_queue_init(queue, library, stem)) return !kw_queue_is_group(queue->prefix);
    return kw_queue_init(queue, library, first_segments(stem, "")) && !libraries[queue->library].anchor;
}

const char *kw_queue_library(const struct kw_queue *queue) {
    KW_ASSERT(queue->library > 0 && queue->library < KW_ARRAY_LEN(libraries));
    return libraries[queue->library].name;
}

void kw_queue_pattern(const struct kw_queue *queue, char out[KW_QUEUE_PATTERN_SIZE]) {
    snprintf(out, KW_QUEUE_PATTERN_SIZE, kw_queue_is_group(queue->prefix) ? "%.*s{*}:*" : "{%.*s}:*",
             (int)strcspn(queue->prefix, "*"), queue->prefix);
}

void kw_queue_shapes(const struct kw_queue *queue, char out[KW_QUEUE_SHAPES_SIZE]) {
    snprintf(out, KW_QUEUE_SHAPES_SIZE, "%s", libraries[queue->library].shapes);
    for (char *at = out; has_default_prefix(queue) && (at = strchr(at, '#'));) *at = '%';
}

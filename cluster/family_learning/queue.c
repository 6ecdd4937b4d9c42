/*
 * Under its default prefix, a library is recognized by any two of its keys. Under another prefix, which the rest of the
 * application may share, it takes an operation on several keys with the library's own words. The nodes then also check
 * that the keys which look like jobs are jobs (module/families/family_move.c).
 */
#include "cluster/family_learning/queue.h"

#include <stdio.h>
#include <string.h>

#include "base/family_patterns.h"

/* Names are given as shapes (base/family_patterns.h). A name that a family omits only makes its operations slower. */
struct library {
    const char *name;
    const char *shapes; /* of its family */

    const char *default_prefix;
    const char *evidence;     /* the names that count under that prefix; NULL if all of `shapes` do */
    const char *extra_shapes; /* that only the family of that prefix has, or NULL */

    const char *anchor; /* the name that shows another prefix: literal text and an optional *. NULL if there is none. */
    const char *companions; /* of the anchor, in the same operation */
    size_t companions_min;
    const char *prefix_word; /* that every prefix contains, or NULL */

    const char *signature; /* a name that the evidence must include, if the prefix is an ordinary word; or NULL */
    bool lacks_colon;      /* after its prefix */
};

/* clang-format off */
static const struct library libraries[] = {
    {0},
    {.name = "bullmq", .default_prefix = "bull:%", /* also Bull */
     .shapes = ":#data,:%:lock,:%:logs,:%:dependencies,:%:processed,:%:failed,:%:unsuccessful,:repeat:*,:de:*,:metrics:*;"
               ":wait,:paused,:active,:completed,:failed,:delayed,:priority,:prioritized,:waiting-children,:events",
     .anchor = ":wait", .companions_min = 3,
     .companions = ":paused,:meta,:meta-paused,:id,:events,:marker,:stalled,:stalled-check,:priority,:prioritized,:pc,:limiter,:delayed"},

    {.name = "kue", .default_prefix = "q",
     .shapes = ":job:#data,:job:%:log;:jobs,:jobs:*,:#:jobs,:#:%:jobs,:#:%:%:jobs,:ids,:stats:work-time,:settings",
     .anchor = ":jobs:inactive", .companions_min = 3, .companions = ":job:%,:jobs:%:inactive,:jobs:%:%:inactive,:*:jobs"},

    {.name = "rq", .default_prefix = "rq",
     .shapes = ":job:*,:worker:*,:results:*,:execution*,:group*;:queue:*,:queues,:workers*,:wip:*,:finished:*,:failed:*,"
               ":deferred:*,:scheduled:*,:canceled:*,:suspended,:clean_registries:*,:scheduler*,:registry:*"},

    {.name = "saq", .default_prefix = "saq",
     .shapes = ":job:*,:abort:*;:*:queued,:*:active,:*:incomplete,:*:schedule,:*:sweep,:*:stats,:%:stats:*,:%:worker_info:*"},

    /* The application chooses the entire name of a queue, such as arq:queue:mail or arq:mail. */
    {.name = "arq", .default_prefix = "arq",
     .shapes = ":job:*,:in-progress:*,:retry:*,:result:*;:%,:queue*,:*:queue,:*:health-check",
     .evidence = ":job:*,:in-progress:*,:retry:*,:result:*,:queue,:queue:*,:abort"},

    /* The scripts of this library and the next declare only the prefix, which decides where they run. A Dramatiq job
     * has no key, so # only checks that there are few names like those of its queues. */
    {.name = "dramatiq", .default_prefix = "dramatiq",
     .shapes = ":__acks__.*,:*.msgs,:*.DQ,:*.XQ,:#;=,:__heartbeats__",
     .anchor = ":__heartbeats__", .companions_min = 1, .companions = ":__acks__.*,:*.msgs"},

    {.name = "groupmq", .default_prefix = "groupmq:%", .prefix_word = "groupmq:",
     .shapes = ":job:*,:g:*,:unique:*,:processing:*,:lock:*,:buffer:*,:repeat:*;=,:ready,:processing,:groups,:paused,:seq:%,"
               ":delayed,:completed,:failed,:dead,:buffering,:stage,:stage:timer,:stalled:%,:%:lock",
     .evidence = "=,:ready,:processing,:groups,:paused,:delayed,:completed,:failed",
     .anchor = ":ready", .companions_min = 2, .companions = "=,:job:*,:g:*,:groups,:processing,:paused"},

    /* A scheduled task is stored directly under its ID, which the application may choose. */
    {.name = "docket", .default_prefix = "docket",
     .shapes = ":runs:*,:progress:*,:known:*,:stream-id:*,:#function,:concurrency:*;"
               ":stream,:queue,:workers,:worker-tasks:*,:task-workers:*",
     .evidence = ":stream,:queue,:stream-id:*,:worker-tasks:*,:task-workers:*", .extra_shapes = ":*",
     .anchor = ":stream-id:*", .companions_min = 2, .companions = ":known:*,:runs:*"},

    {.name = "sidekiq-unique-jobs", .default_prefix = "uniquejobs",
     .shapes = ":%,:*:QUEUED,:*:PRIMED,:*:LOCKED,:*:INFO,:*:RUN;:digests,:expiring_digests,:changelog",
     .evidence = ":*:QUEUED,:*:PRIMED,:*:LOCKED,:digests,:changelog"},

    /* Most applications have a prefix for the connection, as in shop_database_queues:default. */
    {.name = "laravel", .default_prefix = "queues:%", .prefix_word = "queues:",
     .shapes = "=,:notify,:reserved,:delayed",
     .anchor = ":notify", .companions_min = 1, .companions = "="},

    /* Its script declares the prefix of the jobs as a key. */
    {.name = "agenda", .default_prefix = "agenda",
     .shapes = ":job:#nextRunAt;:job:,:jobs:all,:jobs:by_name:*,:jobs:by_next_run_at,:jobs:single:*",
     .evidence = ":jobs:by_name:*,:jobs:by_next_run_at",
     .anchor = ":jobs:by_next_run_at", .companions_min = 1, .companions = ":jobs:by_name:*"},

    /* A worker blocks on all of its queues. */
    {.name = "sidekiq", .default_prefix = "queue", .shapes = ":*", .signature = ":default"},

    /* A worker records each task in these two keys. The application chooses the entire names of its queues. */
    {.name = "celery", .default_prefix = "unacked", .shapes = "=,_index", .signature = "_index", .lacks_colon = true},
};

const struct kw_queue_marker kw_queue_markers[] = {
    {"bullmq", "*",      ":meta",       "HGET %b:meta opts.maxLenEvents", ""},
    {"bullmq", "*",      ":meta",       "HGET %b:meta version",           "bullmq"},
    {"bullmq", "bull:%", ":id",         "TYPE %b:id",                     "string"},
    {"kue",    "*",      ":job:types",  "TYPE %b:ids",                    "string"},
    {"rq",     "rq",     ":queues",     "TYPE %b:queues",                 "set"},
    {"saq",    "saq:*",  ":incomplete", "TYPE %b:incomplete",             "zset"},
    {"saq",    "saq:*",  ":stats",      "TYPE %b:stats",                  "zset"},
    {"arq",                 "arq",        ":queue",          "TYPE %b:queue",          "zset"},
    {"dramatiq",            "dramatiq",   ":__heartbeats__", "TYPE %b:__heartbeats__", "zset"},
    {"groupmq",             "*",          ":groups",         "TYPE %b:groups",         "set"},
    {"docket",              "docket",     ":stream",         "TYPE %b:stream",         "stream"},
    {"sidekiq-unique-jobs", "uniquejobs", ":digests",        "TYPE %b:digests",        "zset"},
    {"laravel",             "*",          ":notify",         "TYPE %b",                "list"},
    {"agenda", "*", ":jobs:by_next_run_at", "TYPE %b:jobs:by_next_run_at", "zset"},
    {0},
};
/* clang-format on */

static bool has_shape(const char *shapes, struct kw_arg text) {
    return kw_family_patterns_find_shape(kw_arg_of(shapes), text).data != NULL;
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
    const char *word = library->prefix_word;
    if (word && !memmem(prefix.data, prefix.len, word, strlen(word))) return false;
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
        found += name->len >= prefix.len && memcmp(name->data, prefix.data, prefix.len) == 0 &&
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

/* Returns the part of the name before the anchor. It is empty if the name does not have the anchor. */
static struct kw_arg before_anchor(struct kw_arg name, struct kw_arg anchor) {
    if (name.len <= anchor.len) return (struct kw_arg){name.data, 0};
    bool is_open = anchor.data[anchor.len - 1] == '*';
    size_t from = is_open ? 0 : name.len - anchor.len;
    const char *found = memmem(name.data + from, name.len - from, anchor.data, anchor.len - is_open);
    return (struct kw_arg){name.data, found ? (size_t)(found - name.data) : 0};
}

static bool recognize(const struct library *library, const struct kw_arg *names, size_t count, struct kw_queue *queue) {
    for (const struct kw_arg *name = names; library->anchor && name < names + count; name++) {
        struct kw_arg prefix = before_anchor(*name, kw_arg_of(library->anchor));
        if (prefix.len && count_names(names, count, prefix, library->companions) >= library->companions_min)
            return set_queue(queue, library, prefix);
    }
    struct kw_arg prefix = first_segments(names[0], library->default_prefix);
    if (library->lacks_colon) prefix = kw_arg_of(library->default_prefix);
    if (library->signature && count_names(names, count, prefix, library->signature) == 0) return false;
    const char *evidence = library->evidence ? library->evidence : library->shapes;
    return has_shape(library->default_prefix, prefix) && count_names(names, count, prefix, evidence) >= 2 &&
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
    return kw_queue_init(queue, library, first_segments(stem, "")) && kw_queue_prefix_is_fixed(queue);
}

const char *kw_queue_library(const struct kw_queue *queue) {
    KW_ASSERT(queue->library > 0 && queue->library < KW_ARRAY_LEN(libraries));
    return libraries[queue->library].name;
}

bool kw_queue_prefix_is_key(const struct kw_queue *queue) {
    return queue->library && has_shape(libraries[queue->library].shapes, kw_arg_of(""));
}

bool kw_queue_prefix_is_fixed(const struct kw_queue *queue) {
    return !libraries[queue->library].anchor;
}

void kw_queue_pattern(const struct kw_queue *queue, char out[KW_QUEUE_PATTERN_SIZE]) {
    int len = (int)strcspn(queue->prefix, "*");
    if (kw_queue_is_group(queue->prefix))
        snprintf(out, KW_QUEUE_PATTERN_SIZE, "%.*s{*}:*", len, queue->prefix);
    else
        snprintf(out, KW_QUEUE_PATTERN_SIZE, "{%.*s}%s*", len, queue->prefix,
                 libraries[queue->library].lacks_colon ? "" : ":");
}

void kw_queue_shapes(const struct kw_queue *queue, char out[KW_QUEUE_SHAPES_SIZE]) {
    const struct library *library = &libraries[queue->library];
    snprintf(out, KW_QUEUE_SHAPES_SIZE, "%s", library->shapes);
    if (!has_default_prefix(queue)) return;

    /* This prefix belongs to the library, so the nodes need not check for jobs. */
    if (library->extra_shapes) snprintf(out, KW_QUEUE_SHAPES_SIZE, "%s,%s", library->extra_shapes, library->shapes);
    for (char *mark = strchr(out, '#'); mark; mark = strchr(mark, '#')) {
        const char *rest = mark + strcspn(mark, ":,;");
        *mark = '%';
        memmove(mark + 1, rest, strlen(rest) + 1);
    }
}

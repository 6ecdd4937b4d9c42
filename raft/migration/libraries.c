/*
 * Protects function libraries from an atomic migration. The snapshot of a Redis source includes its libraries, which
 * replace those with the same names on the target. A job therefore starts only if they are equal. A client can still
 * replace or delete one between the fork and the arrival of the snapshot, so they are compared again afterward.
 *
 * A list of libraries is kept as NAME, CODE, NAME, CODE ..., each with a terminating NUL.
 */
#include <hiredis/hiredis.h>
#include <string.h>

#include "base/log.h"
#include "cluster/redis_reply.h"
#include "raft/migration/internal.h"

static const char *next_text(const char *text) {
    return text + strlen(text) + 1;
}

/* Returns the code of a library, or NULL. */
static const char *find_code(const struct kw_str *list, const char *name) {
    for (size_t at = 0; at < list->len;) {
        const char *code = next_text(list->data + at);
        if (strcmp(list->data + at, name) == 0) return code;
        at = (size_t)(next_text(code) - list->data);
    }
    return NULL;
}

static const char *field_of(const redisReply *library, const char *field) {
    const char *text = kw_redis_text(kw_redis_map_get(library, field));
    return text ? text : "";
}

static void read_list(struct kw_str *list, const redisReply *reply) {
    kw_str_clear(list);
    for (size_t i = 0; reply && i < reply->elements; i++) {
        const char *name = field_of(reply->element[i], "library_name");
        const char *code = field_of(reply->element[i], "library_code");
        kw_str_append(list, name, strlen(name) + 1);
        kw_str_append(list, code, strlen(code) + 1);
    }
}

static void query(struct kw_migration *mig, struct kw_migration_peer *peer, kw_control_link_reply_fn *fn) {
    kw_migration_command(mig, peer, fn, "FUNCTION LIST WITHCODE");
}

/* ---- before the job */

static void on_target_before(void *ctx, const redisReply *reply) {
    static struct kw_log_limit limit;
    struct kw_migration *mig = ctx;
    if (!kw_redis_is(reply, REDIS_REPLY_ARRAY)) mig->atomic = false;
    for (size_t i = 0; reply && mig->atomic && i < reply->elements; i++) {
        const char *name = field_of(reply->element[i], "library_name");
        const char *code = find_code(&mig->atomic_state.libraries, name);
        if (!code || strcmp(code, field_of(reply->element[i], "library_code")) == 0) continue;
        mig->atomic = false;
        kw_log_limited(&limit, KW_LOG_NOTICE,
                       "migration: The shards have different versions of function library '%.60s', so keys are "
                       "migrated individually. Load it again with FUNCTION LOAD REPLACE.",
                       name);
    }
    kw_migration_reply_done(mig, reply != NULL);
}

static void on_source_before(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = reply && kw_migration_can_continue(mig, &mig->to);
    if (!kw_redis_is(reply, REDIS_REPLY_ARRAY)) mig->atomic = false;
    read_list(&mig->atomic_state.libraries, reply);
    if (ok && mig->atomic_state.libraries.len) query(mig, &mig->to, on_target_before);
    kw_migration_reply_done(mig, ok);
}

void kw_atomic_compare_libraries(struct kw_migration *mig) {
    kw_str_clear(&mig->atomic_state.libraries);
    if (!kw_migration_is_valkey(mig, &mig->from)) query(mig, &mig->from, on_source_before);
}

/* ---- after the job */

/* Loads the code on the target, or deletes the library if `code` is NULL. */
static void repair(struct kw_migration *mig, const char *name, const char *code) {
    struct kw_migration_call call = {0};
    kw_migration_call_text(&call, "FUNCTION");
    kw_migration_call_text(&call, code ? "LOAD" : "DELETE");
    if (code) kw_migration_call_text(&call, "REPLACE");
    kw_migration_call_text(&call, code ? code : name);
    kw_migration_send_call(mig, &mig->to, &call, kw_migration_expect_success);
}

static void on_target_after(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = kw_migration_check_reply(mig, reply) && kw_migration_can_continue(mig, &mig->to);
    for (size_t i = 0; ok && i < reply->elements; i++) {
        const char *name = field_of(reply->element[i], "library_name");
        const char *before = find_code(&mig->atomic_state.libraries, name);
        const char *latest = find_code(&mig->atomic_state.latest, name);
        bool changed = before && (!latest || strcmp(latest, before) != 0);
        if (changed && strcmp(before, field_of(reply->element[i], "library_code")) == 0) repair(mig, name, latest);
    }
    kw_migration_reply_done(mig, ok);
}

static void on_source_after(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = kw_migration_check_reply(mig, reply) && kw_migration_can_continue(mig, &mig->to);
    read_list(&mig->atomic_state.latest, reply);
    if (ok) query(mig, &mig->to, on_target_after);
    kw_migration_reply_done(mig, ok);
}

void kw_atomic_repair_libraries(struct kw_migration *mig) {
    if (mig->atomic_state.libraries.len) query(mig, &mig->from, on_source_after);
}

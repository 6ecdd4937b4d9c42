/*
 * Copies the applications' function libraries. They belong to the entire server, and Keyway's own are skipped.
 *
 * The stream's FUNCTION commands are not replayed, because a lost connection or an overflowing backlog can drop one.
 * The job lists the sources' libraries instead, and deletes those that it has loaded and that no source has anymore.
 */
#include "cli/import/servers/functions.h"

#include <string.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "base/rdb_crc64.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/target.h"
#include "cluster/redis_reply.h"
#include "lua/client_scripts/library_state.h"
#include "lua/library/library.h"

/* Returns the reply to FUNCTION LIST, which is an error before Redis 7. */
static redisReply *list_libraries(struct kw_import_job *job, redisContext *link, const char *address) {
    const redisReply *libraries = kw_import_link_ask(job, link, address, "FUNCTION LIST WITHCODE");
    const char *error = kw_redis_reply_error(libraries, NULL);
    if (error != NULL && strstr(error, "unknown command") == NULL)
        kw_import_job_fail(job, "Cannot list the functions on %s: %s", address, error);
    return kw_import_link_keep(job, libraries);
}

/* Returns the code of an application's library, or NULL for one of Keyway's. */
static const redisReply *code_of(const redisReply *library) {
    bool is_internal = kw_library_is_internal(kw_redis_reply_map_string(library, "library_name"));
    return is_internal ? NULL : kw_redis_reply_map_get(library, "library_code");
}

/* Covers the libraries of applications in any order, and is 0 without any. In a sum of CRCs, edits could cancel out. */
static uint64_t checksum_of(const redisReply *libraries) {
    uint64_t sum = 0;
    KW_REDIS_REPLY_FOREACH (library, libraries) {
        const redisReply *code = code_of(library);
        if (code != NULL)
            sum += kw_hash_crc32(0, code->str, code->len) * (uint64_t)kw_fnv1a_text(KW_FNV1A_INIT, code->str);
    }
    return sum;
}

/* `names` is a list in which a space follows each name. The name of a library cannot contain one. */
static bool has_name(const struct kw_str *names, struct kw_arg name) {
    for (struct kw_arg rest = {names->data, names->len}; rest.len > 0;) {
        if (kw_arg_same(kw_arg_cut(&rest, ' '), name)) return true;
    }
    return false;
}

static void add_names(struct kw_str *names, const redisReply *libraries) {
    KW_REDIS_REPLY_FOREACH (library, libraries) {
        const char *name = kw_redis_reply_map_string(library, "library_name");
        if (code_of(library) != NULL && !has_name(names, kw_arg_of(name))) kw_str_printf(names, "%s ", name);
    }
}

static void delete_library(struct kw_import_job *job, struct kw_arg name) {
    const redisReply *reply = kw_import_target_ask_control(job, "FUNCTION DELETE %b", name.data, name.len);
    const char *error = kw_redis_reply_error(reply, NULL);
    if (error != NULL && strstr(error, "not found") == NULL)
        kw_import_job_fail(job, "Cannot delete the function library '%.*s' on %s (%s).", (int)name.len, name.data,
                           job->options->target, error);
}

/* After a failure, the job's `libraries` keep their names, so that the next call deletes them. */
static void delete_libraries_except(struct kw_import_job *job, const struct kw_str *current) {
    for (struct kw_arg rest = {job->libraries.data, job->libraries.len}; rest.len > 0 && !kw_import_job_failed(job);) {
        struct kw_arg name = kw_arg_cut(&rest, ' ');
        if (has_name(current, name)) continue;
        delete_library(job, name);
        /* The source may get the same library again before the job has noted its absence. */
        for (unsigned i = 0; i < job->count; i++) job->sources[i].functions = 0;
    }
    if (kw_import_job_failed(job)) return;
    kw_str_clear(&job->libraries);
    if (current->len > 0) kw_str_append(&job->libraries, current->data, current->len);
}

/* Sends the library as a payload of FUNCTION DUMP, in the format of Redis 7.0, which every later server reads. */
static const redisReply *restore_library(struct kw_import_job *job, const redisReply *code) {
    static const char function_with_long_length[] = "\xf5\x80", version[] = {10, 0};
    struct kw_str payload = {0};
    kw_str_append_text(&payload, function_with_long_length);
    for (int shift = 24; shift >= 0; shift -= 8) kw_str_append(&payload, &(char){(char)(code->len >> shift)}, 1);
    kw_str_append(&payload, code->str, code->len);
    kw_str_append(&payload, version, sizeof(version));
    uint64_t checksum = kw_rdb_crc64(0, payload.data, payload.len);
    for (int shift = 0; shift < 64; shift += 8) kw_str_append(&payload, &(char){(char)(checksum >> shift)}, 1);
    const redisReply *reply =
        kw_import_target_ask_control(job, "FUNCTION RESTORE %b REPLACE", payload.data, payload.len);
    kw_str_deinit(&payload);
    return reply;
}

/* The application already relies on its libraries, so one that keeps state is copied too. `doctor` then names it. */
static void load_library(struct kw_import_job *job, const redisReply *library) {
    const redisReply *code = code_of(library);
    if (code == NULL || kw_import_job_failed(job)) return;
    const redisReply *reply =
        kw_import_target_ask_control(job, "FUNCTION LOAD REPLACE %b", code->str, (size_t)code->len);
    if (kw_redis_reply_is(reply, REDIS_REPLY_ERROR) && kw_starts_with(reply->str, reply->len, KW_LIBRARY_STATE_ERROR))
        reply = restore_library(job, code);
    if (kw_redis_reply_is(reply, REDIS_REPLY_ERROR))
        kw_import_job_fail(job, "Cannot load the function library '%s' on %s (%s).",
                           kw_redis_reply_map_string(library, "library_name"), job->options->target, reply->str);
}

static void load_libraries(struct kw_import_source *source, const redisReply *libraries) {
    uint64_t hash = checksum_of(libraries);
    if (hash == source->functions) return;
    KW_REDIS_REPLY_FOREACH (library, libraries) load_library(source->job, library);
    source->functions = kw_import_job_failed(source->job) ? 0 : hash;
}

/*
 * Reads every source, because a shard that has just been added may not have all libraries yet. Deletes first, because a
 * new library may register a function of a deleted one.
 */
void kw_import_functions_copy(struct kw_import_job *job) {
    redisReply **lists = kw_calloc(job->count, sizeof(redisReply *));
    struct kw_str names = {0};
    for (unsigned i = 0; i < job->count && !kw_import_job_failed(job); i++) {
        lists[i] = list_libraries(job, job->sources[i].control, job->sources[i].address);
        add_names(&names, lists[i]);
    }
    delete_libraries_except(job, &names);
    for (unsigned i = 0; i < job->count; i++) {
        load_libraries(&job->sources[i], lists[i]);
        freeReplyObject(lists[i]);
    }
    kw_str_deinit(&names);
    kw_free((void *)lists);
}

bool kw_import_functions_find_different(struct kw_import_job *job, bool or_missing, struct kw_str *name) {
    redisReply *copies = NULL;
    for (unsigned i = 0; i < job->count && name->len == 0; i++) {
        redisReply *libraries = list_libraries(job, job->sources[i].control, job->sources[i].address);
        KW_REDIS_REPLY_FOREACH (library, libraries) {
            const char *own = kw_redis_reply_map_string(library, "library_name");
            if (code_of(library) == NULL || name->len > 0) continue;
            if (copies == NULL) copies = list_libraries(job, kw_import_target_control(job), job->options->target);
            const redisReply *copy = kw_redis_reply_find_map(copies, "library_name", own);
            if (copy == NULL ? or_missing
                             : strcmp(kw_redis_reply_map_string(copy, "library_code"), code_of(library)->str) != 0)
                kw_str_append_text(name, own);
        }
        freeReplyObject(libraries);
    }
    freeReplyObject(copies);
    return name->len > 0;
}

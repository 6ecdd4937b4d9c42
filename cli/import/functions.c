/* Copies the applications' function libraries. They belong to the entire server, and Keyway's own are skipped. */
#include <string.h>

#include "base/hash.h"
#include "cli/import/job.h"
#include "cluster/redis_reply.h"
#include "lua/library/library.h"

/* Returns the reply to FUNCTION LIST, which is an error before Redis 7. */
static redisReply *list_libraries(struct kw_import_job *job, redisContext *link, const char *address) {
    const redisReply *libraries = kw_import_ask(job, link, address, "FUNCTION LIST WITHCODE");
    const char *error = kw_redis_error(libraries, NULL);
    if (error != NULL && strstr(error, "unknown command") == NULL)
        kw_import_fail(job, "Cannot list the functions on %s: %s", address, error);
    return kw_import_keep(job, libraries);
}

/* Returns the code of an application's library, or NULL for one of Keyway's. */
static const redisReply *code_of(const redisReply *library) {
    bool is_internal = kw_library_is_internal(kw_redis_map_string(library, "library_name"));
    return is_internal ? NULL : kw_redis_map_get(library, "library_code");
}

/* Covers the libraries of applications in any order, and is 0 without any. In a sum of CRCs, edits could cancel out. */
static uint64_t checksum_of(const redisReply *libraries) {
    uint64_t sum = 0;
    KW_REDIS_FOREACH (library, libraries) {
        const redisReply *code = code_of(library);
        if (code != NULL) sum += kw_crc32(0, code->str, code->len) * (uint64_t)kw_fnv1a_text(KW_FNV1A_INIT, code->str);
    }
    return sum;
}

static void load_library(struct kw_import_job *job, const redisReply *library) {
    const redisReply *code = code_of(library);
    if (code == NULL || kw_import_failed(job)) return;
    const redisReply *reply = kw_import_ask_control(job, "FUNCTION LOAD REPLACE %b", code->str, (size_t)code->len);
    if (kw_redis_is(reply, REDIS_REPLY_ERROR))
        kw_import_fail(job, "Cannot load the function library '%s' on %s (%s).",
                       kw_redis_map_string(library, "library_name"), job->options->target, reply->str);
}

/* Reads every source, because a shard that has just been added may not have all libraries yet. */
void kw_import_copy_functions(struct kw_import_job *job) {
    for (struct kw_import *import = job->sources; import < job->sources + job->count && !kw_import_failed(job);
         import++) {
        redisReply *libraries = list_libraries(job, import->source, import->address);
        uint64_t hash = checksum_of(libraries);
        for (size_t i = 0; hash != import->functions && i < kw_redis_len(libraries); i++)
            load_library(job, libraries->element[i]);
        import->functions = kw_import_failed(job) ? 0 : hash;
        freeReplyObject(libraries);
    }
}

bool kw_import_find_different_library(struct kw_import_job *job, bool or_missing, struct kw_str *name) {
    redisReply *copies = NULL;
    for (unsigned i = 0; i < job->count && name->len == 0; i++) {
        redisReply *libraries = list_libraries(job, job->sources[i].source, job->sources[i].address);
        KW_REDIS_FOREACH (library, libraries) {
            const char *own = kw_redis_map_string(library, "library_name");
            if (code_of(library) == NULL || name->len > 0) continue;
            if (copies == NULL) copies = list_libraries(job, kw_import_control_link(job), job->options->target);
            const redisReply *copy = kw_redis_find_map(copies, "library_name", own);
            if (copy == NULL ? or_missing
                             : strcmp(kw_redis_map_string(copy, "library_code"), code_of(library)->str) != 0)
                kw_str_append_text(name, own);
        }
        freeReplyObject(libraries);
    }
    freeReplyObject(copies);
    return name->len > 0;
}

/* Libraries that the sources still have are loaded again before the job finishes. */
void kw_import_delete_library(struct kw_import_job *job, const char *name) {
    if (kw_library_is_internal(name)) return;
    const redisReply *reply = kw_import_ask_control(job, "FUNCTION DELETE %s", name);
    const char *error = kw_redis_error(reply, NULL);
    if (error != NULL && strstr(error, "not found") == NULL)
        kw_import_fail(job, "Cannot delete the function library '%s' on %s (%s).", name, job->options->target, error);
    for (unsigned i = 0; i < job->count; i++) job->sources[i].functions = 0;
}

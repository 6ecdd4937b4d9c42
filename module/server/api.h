/*
 * The part of the Redis module API that keyway.so uses. Valkey exports the same functions under the same names.
 * The server passes a lookup function when it loads the module, so the module does not link against the server.
 */
#pragma once

#include "base/base.h"

typedef struct rm_context rm_context;
typedef struct rm_string rm_string;
typedef struct rm_key rm_key;
typedef struct rm_dict rm_dict;
typedef struct rm_reply rm_reply;
typedef struct rm_info rm_info;
typedef struct rm_info_context rm_info_context;
typedef struct rm_blocked rm_blocked;
typedef struct rm_cursor rm_cursor;
typedef struct rm_user rm_user;
typedef struct rm_command rm_command; /* the command that a filter is inspecting */

typedef struct {
    uint64_t id, version;
} rm_event;

typedef struct {
    uint64_t ms, sequence;
} rm_stream_id;

/* The data of RM_EVENT_CLIENT, and the result of GetClientInfoById(). */
typedef struct {
    uint64_t version, flags, id;
    char address[46];
    uint16_t port, database;
} rm_client_info;

/* The data of RM_EVENT_VALKEY_MIGRATION. */
typedef struct {
    uint64_t version;
    char job_name[41];
    const struct { int first, last; } * ranges;
    uint32_t range_count;
} rm_migration_info;

/* The data of RM_EVENT_REDIS_MIGRATION. */
typedef struct {
    uint64_t version;
    char source_id[41], target_id[41];
    const char *task_id;
    const struct {
        int32_t count;
        struct {
            uint16_t first, last;
        } ranges[];
    } * slots;
} rm_redis_migration_info;

/* The argument of SetCommandInfo(). Zero fields keep their defaults. */
typedef struct {
    int number;
    size_t history_size, key_spec_size, argument_size;
} rm_details_version;

typedef struct {
    const rm_details_version *version;
    const void *summary, *complexity, *since, *history, *tips;
    int arity;
    const void *key_specs, *arguments;
} rm_command_details;

typedef int rm_command_fn(rm_context *context, rm_string **argv, int argc);
typedef int rm_key_event_fn(rm_context *context, int type, const char *event, rm_string *key);
typedef void rm_event_fn(rm_context *context, rm_event event, uint64_t phase, void *data);
typedef void rm_filter_fn(rm_command *command);
typedef void rm_message_fn(rm_context *context, const char *sender, uint8_t type, const unsigned char *payload,
                           uint32_t length);
typedef void rm_field_fn(rm_key *hash, rm_string *field, rm_string *value, void *data);
typedef void rm_scan_fn(rm_context *context, rm_string *name, rm_key *key, void *data);
typedef void rm_free_fn(rm_context *context, void *data);
typedef void rm_timer_fn(rm_context *context, void *data);
typedef void rm_info_fn(rm_info_context *info, int for_crash_report);

enum { RM_OK, RM_ERROR };
enum { RM_POSTPONED_LENGTH = -1 };
enum { RM_NODE_ID_LEN = 40 }; /* also that of a replication ID */
enum {
    RM_IN_SCRIPT = 1 << 0,
    RM_IN_MULTI = 1 << 1,
    RM_IS_REPLICA = 1 << 3,
    RM_IS_CLUSTER = 1 << 5,
    RM_HAS_AOF = 1 << 6,
    RM_IS_REPLICATED = 1 << 12,
    RM_IS_LOADING = 1 << 13,
    RM_HAS_CHILD = 1 << 18,
    RM_DENIES_BLOCKING = 1 << 21,
    RM_USES_RESP3 = 1 << 22
};
enum { RM_ON_GENERIC = 1 << 2, RM_ON_HASH = 1 << 6, RM_ON_EXPIRED = 1 << 8, RM_ON_EVICTED = 1 << 9 };
enum { RM_ON_LIST = 1 << 4, RM_ON_ZSET = 1 << 7, RM_ON_MISS = 1 << 11, RM_ON_LOADED = 1 << 12, RM_ON_NEW = 1 << 14 };
enum { RM_ON_REDIS_OVERWRITTEN = 1 << 15, RM_ON_REDIS_TYPE_CHANGED = 1 << 16, RM_ON_REDIS_TRIMMED = 1 << 17 };
enum { RM_ON_STREAM = 1 << 10, RM_STREAM_REVERSE = 1 << 1, RM_STREAM_TRIM_WHOLE_LISTPACKS = 1 << 0 };
enum { RM_NODE_REPLICA = 1 << 2 };
enum { RM_EVENT_ROLE = 0, RM_EVENT_FLUSH = 2, RM_EVENT_LOADING = 3, RM_EVENT_CLIENT = 4, RM_EVENT_SHUTDOWN = 5 };
enum { RM_EVENT_CRON = 8, RM_EVENT_MODULE = 9, RM_EVENT_LOOP = 15, RM_EVENT_CONFIG = 16 };
enum { RM_EVENT_REPLICA = 6, RM_REPLICA_ONLINE = 0 };
enum { RM_EVENT_PRIMARY_LINK = 7, RM_LINK_UP = 0 };
enum { RM_EVENT_REDIS_MIGRATION = 18, RM_EVENT_VALKEY_MIGRATION = 19 };
enum { RM_IMPORT_STARTED = 0, RM_IMPORT_ABORTED = 2, RM_IMPORT_COMPLETED = 4, RM_REDIS_IMPORT_COMPLETED = 2 };
enum { RM_CLIENT_BLOCKED = 1 << 2, RM_CLIENT_IN_MULTI = 1 << 5, RM_CLIENT_DISCONNECTED = 1, RM_LOOP_AFTER_SLEEP = 1 };
enum { RM_LOADING_FROM_AOF = 1, RM_LOADING_FROM_PRIMARY = 2, RM_LOADING_ENDED = 3 };
enum { RM_OPEN_READ = 1 << 0, RM_OPEN_WRITE = 1 << 1, RM_OPEN_NO_TOUCH = 1 << 16 };
enum { RM_OPEN_NO_EVENT = 1 << 17, RM_OPEN_NO_STATS = 1 << 18, RM_OPEN_NO_EXPIRE = 1 << 19 }; /* Redis 7.2 and later */
enum { RM_TYPE_EMPTY = 0, RM_TYPE_STRING = 1, RM_TYPE_LIST = 2, RM_TYPE_HASH = 3, RM_TYPE_ZSET = 5 };
enum { RM_TYPE_SET = 4, RM_TYPE_MODULE = 6, RM_TYPE_STREAM = 7 };
enum { RM_HASH_EXISTS = 1 << 3, RM_REPLY_INTEGER = 2, RM_NO_EXPIRY = -1 };
enum { RM_OPTION_NO_IMPLICIT_SIGNAL = 1 << 1, RM_OPTION_ASYNC_LOAD = 1 << 2, RM_OPTION_VALKEY_MIGRATION = 1 << 5 };

#define RM_HASH_DELETE ((rm_string *)1)

#define RM_REQUIRED_API(X)                                                                                             \
    X(void, SetModuleAttribs, rm_context *, const char *, int, int)                                                    \
    X(void, SetModuleOptions, rm_context *, int)                                                                       \
    X(int, CreateCommand, rm_context *, const char *, rm_command_fn *, const char *, int, int, int)                    \
    X(void *, RegisterCommandFilter, rm_context *, rm_filter_fn *, int)                                                \
    X(int, SubscribeToKeyspaceEvents, rm_context *, int, rm_key_event_fn *)                                            \
    X(int, GetKeyspaceNotificationFlagsAll, void)                                                                      \
    X(int, GetNotifyKeyspaceEvents, void)                                                                              \
    X(int, NotifyKeyspaceEvent, rm_context *, int, const char *, rm_string *)                                          \
    X(int, SubscribeToServerEvent, rm_context *, rm_event, rm_event_fn *)                                              \
    X(rm_context *, GetDetachedThreadSafeContext, rm_context *)                                                        \
    X(int, GetContextFlags, rm_context *)                                                                              \
    X(int, GetSelectedDb, rm_context *)                                                                                \
    X(unsigned long long, GetClientId, rm_context *)                                                                   \
    X(int, GetClientInfoById, rm_client_info *, uint64_t)                                                              \
    X(rm_string *, GetClientUserNameById, rm_context *, uint64_t)                                                      \
    X(rm_string *, GetCurrentUserName, rm_context *)                                                                   \
    X(int, AvoidReplicaTraffic, void)                                                                                  \
    X(float, GetUsedMemoryRatio, void)                                                                                 \
    X(long long, Milliseconds, void)                                                                                   \
    X(uint64_t, MonotonicMicroseconds, void)                                                                           \
    X(rm_info *, GetServerInfo, rm_context *, const char *)                                                            \
    X(const char *, ServerInfoGetFieldC, rm_info *, const char *)                                                      \
    X(void, FreeServerInfo, rm_context *, rm_info *)                                                                   \
    X(void, Log, rm_context *, const char *, const char *, ...)                                                        \
    X(int, CommandFilterArgsCount, rm_command *)                                                                       \
    X(rm_string *, CommandFilterArgGet, rm_command *, int)                                                             \
    X(int, CommandFilterArgInsert, rm_command *, int, rm_string *)                                                     \
    X(int, CommandFilterArgReplace, rm_command *, int, rm_string *)                                                    \
    X(int, CommandFilterArgDelete, rm_command *, int)                                                                  \
    X(int *, GetCommandKeys, rm_context *, rm_string **, int, int *)                                                   \
    X(rm_reply *, Call, rm_context *, const char *, const char *, ...)                                                 \
    X(int, CallReplyType, rm_reply *)                                                                                  \
    X(long long, CallReplyInteger, rm_reply *)                                                                         \
    X(const char *, CallReplyProto, rm_reply *, size_t *)                                                              \
    X(void, FreeCallReply, rm_reply *)                                                                                 \
    X(int, Replicate, rm_context *, const char *, const char *, ...)                                                   \
    X(int, ReplyWithError, rm_context *, const char *)                                                                 \
    X(int, ReplyWithSimpleString, rm_context *, const char *)                                                          \
    X(int, ReplyWithStringBuffer, rm_context *, const char *, size_t)                                                  \
    X(int, ReplyWithLongLong, rm_context *, long long)                                                                 \
    X(int, ReplyWithArray, rm_context *, long)                                                                         \
    X(void, ReplySetArrayLength, rm_context *, long)                                                                   \
    X(int, ReplyWithMap, rm_context *, long)                                                                           \
    X(int, ReplyWithSet, rm_context *, long)                                                                           \
    X(int, ReplyWithNull, rm_context *)                                                                                \
    X(int, ReplyWithBool, rm_context *, int)                                                                           \
    X(int, ReplyWithDouble, rm_context *, double)                                                                      \
    X(int, ReplyWithBigNumber, rm_context *, const char *, size_t)                                                     \
    X(int, ReplyWithVerbatimStringType, rm_context *, const char *, size_t, const char *)                              \
    X(int, ReplyWithCallReply, rm_context *, rm_reply *)                                                               \
    X(int, WrongArity, rm_context *)                                                                                   \
    X(rm_string *, CreateString, rm_context *, const char *, size_t)                                                   \
    X(const char *, StringPtrLen, const rm_string *, size_t *)                                                         \
    X(void, FreeString, rm_context *, rm_string *)                                                                     \
    X(rm_key *, OpenKey, rm_context *, rm_string *, int)                                                               \
    X(size_t, ValueLength, rm_key *)                                                                                   \
    X(int, KeyType, rm_key *)                                                                                          \
    X(int, HashGet, rm_key *, int, ...)                                                                                \
    X(int, HashSet, rm_key *, int, ...)                                                                                \
    X(unsigned long long, DbSize, rm_context *)                                                                        \
    X(rm_string *, RandomKey, rm_context *)                                                                            \
    X(rm_cursor *, ScanCursorCreate, void)                                                                             \
    X(int, Scan, rm_context *, rm_cursor *, rm_scan_fn *, void *)                                                      \
    X(int, ScanKey, rm_key *, rm_cursor *, rm_field_fn *, void *)                                                      \
    X(void, ScanCursorDestroy, rm_cursor *)                                                                            \
    X(int, UnlinkKey, rm_key *)                                                                                        \
    X(int, SignalModifiedKey, rm_context *, rm_string *)                                                               \
    X(long long, GetAbsExpire, rm_key *)                                                                               \
    X(int, SetAbsExpire, rm_key *, long long)                                                                          \
    X(void, CloseKey, rm_key *)                                                                                        \
    X(rm_dict *, CreateDict, rm_context *)                                                                             \
    X(int, DictSetC, rm_dict *, void *, size_t, void *)                                                                \
    X(void *, DictGetC, rm_dict *, void *, size_t, int *)                                                              \
    X(int, DictDelC, rm_dict *, void *, size_t, void *)                                                                \
    X(void, GetRandomBytes, unsigned char *, size_t)                                                                   \
    X(void *, Alloc, size_t)                                                                                           \
    X(void *, Calloc, size_t, size_t)                                                                                  \
    X(void, Free, void *)

/* NULL if the server lacks them. */
#define RM_OPTIONAL_API(X)                                                                                             \
    X(unsigned long long, CommandFilterGetClientId, rm_command *) /* Redis 7.2 and later */                            \
    X(long long, CachedMicroseconds, void)                        /* Redis 7.2 and later */                            \
    X(int, GetModuleOptionsAll, void)                             /* Redis 7.2 and later */                            \
    X(long long, HashFieldMinExpire, rm_key *)                    /* Redis 8.0 and later */                            \
    X(void, SetContextUser, rm_context *, const rm_user *)        /* Redis 7.0.6 and later */                          \
    /* Every supported server has the next two, which are used only together with CommandFilterGetClientId. */         \
    X(void *, GetCommand, rm_context *, const char *)                                                                  \
    X(int, SetCommandInfo, void *, const rm_command_details *)                                                         \
    /* Every supported server has the next group, which is used only in cluster mode. */                               \
    X(int, RegisterInfoFunc, rm_context *, rm_info_fn *)                                                               \
    X(int, InfoAddSection, rm_info_context *, const char *)                                                            \
    X(int, InfoAddFieldCString, rm_info_context *, const char *, const char *)                                         \
    X(int, InfoAddFieldLongLong, rm_info_context *, const char *, long long)                                           \
    X(int, GetServerVersion, void)                                                                                     \
    X(size_t, GetClusterSize, void)                                                                                    \
    X(int, EventLoopAddOneShot, void (*)(void *), void *)                                                              \
    X(const char *, GetMyClusterID, void)                                                                              \
    X(int, GetClusterNodeInfo, rm_context *, const char *, char *, char *, int *, int *)                               \
    X(int, SendClusterMessage, rm_context *, const char *, uint8_t, const char *, uint32_t)                            \
    X(void, RegisterClusterMessageReceiver, rm_context *, uint8_t, rm_message_fn *)                                    \
    X(uint64_t, CreateTimer, rm_context *, long long, rm_timer_fn *, void *)                                           \
    X(rm_blocked *, BlockClient, rm_context *, rm_command_fn *, rm_command_fn *, rm_free_fn *, long long)              \
    X(int, PublishMessage, rm_context *, rm_string *, rm_string *)                                                     \
    X(int, UnblockClient, rm_blocked *, void *)                                                                        \
    X(void, FreeDict, rm_context *, rm_dict *)                                                                         \
    X(void *, DictIteratorStartC, rm_dict *, const char *, void *, size_t)                                             \
    X(void *, DictNextC, void *, size_t *, void **)                                                                    \
    X(void, DictIteratorStop, void *)                                                                                  \
    X(void *, Realloc, void *, size_t)                                                                                 \
    X(rm_string *, HoldString, rm_context *, rm_string *)                                                              \
    X(int, StringAppendBuffer, rm_context *, rm_string *, const char *, size_t)                                        \
    X(int, StringSet, rm_key *, rm_string *)                                                                           \
    X(void *, GetBlockedClientPrivateData, rm_context *)                                                               \
    X(rm_user *, GetModuleUserFromUserName, rm_string *)                                                               \
    X(int, FreeModuleUser, rm_user *)                                                                                  \
    X(int, ACLCheckCommandPermissions, rm_user *, rm_string **, int)                                                   \
    X(int, ZsetAdd, rm_key *, double, rm_string *, int *)                                                              \
    X(int, ZsetScore, rm_key *, rm_string *, double *)                                                                 \
    X(int, ZsetRem, rm_key *, rm_string *, int *)                                                                      \
    X(int, ZsetFirstInScoreRange, rm_key *, double, double, int, int)                                                  \
    X(int, ZsetLastInScoreRange, rm_key *, double, double, int, int)                                                   \
    X(int, ZsetRangeNext, rm_key *)                                                                                    \
    X(int, ZsetRangePrev, rm_key *)                                                                                    \
    X(rm_string *, ZsetRangeCurrentElement, rm_key *, double *)                                                        \
    X(int, ListPush, rm_key *, int, rm_string *)                                                                       \
    X(rm_string *, ListPop, rm_key *, int)                                                                             \
    X(rm_string *, ListGet, rm_key *, long)                                                                            \
    X(int, ListSet, rm_key *, long, rm_string *)                                                                       \
    X(int, ListInsert, rm_key *, long, rm_string *)                                                                    \
    X(int, ListDelete, rm_key *, long)                                                                                 \
    X(int, StringTruncate, rm_key *, size_t)                                                                           \
    X(int, SetLRU, rm_key *, long long)                                                                                \
    X(int, SetLFU, rm_key *, long long)                                                                                \
    X(char *, StringDMA, rm_key *, size_t *, int)                                                                      \
    X(int, StreamIteratorStart, rm_key *, int, rm_stream_id *, rm_stream_id *)                                         \
    X(int, StreamIteratorNextID, rm_key *, rm_stream_id *, long *)                                                     \
    X(int, StreamIteratorNextField, rm_key *, rm_string **, rm_string **)                                              \
    X(int, StreamIteratorStop, rm_key *)                                                                               \
    X(long long, StreamTrimByID, rm_key *, int, rm_stream_id *)                                                        \
    /* Only Redis with atomic slot migration has the last group. */                                                    \
    X(int, ClusterCanAccessKeysInSlot, int)                                                                            \
    X(int, ClusterEnableTrim, rm_context *)

#define RM_DECLARE(result, name, ...) result (*name)(__VA_ARGS__);
typedef struct {
    RM_REQUIRED_API(RM_DECLARE)
    RM_OPTIONAL_API(RM_DECLARE)
} rm_api;

extern rm_api rm;
extern rm_context *kw_context; /* for calls outside of a command; has database 0 selected */

/* Fills in `rm`. Returns false if a required function is missing. */
bool kw_server_api_load(rm_context *context);
/* Returns true if the server exports a function under this full name. */
bool kw_server_api_has(rm_context *context, const char *name);

/* The entry points that the server looks up. */
__attribute__((visibility("default"))) int RedisModule_OnLoad(rm_context *context, rm_string **argv, int argc);
__attribute__((visibility("default"))) int RedisModule_OnUnload(rm_context *context);

/*
 * A server module for test_server_modules.py, whose commands do more than COMMAND declares.
 *
 *   SAMPLE.READ key, SAMPLE.WRITE key   suspend the connection until SAMPLE.RESUME, and then reply OK
 *   SAMPLE.RESUME                       resumes all suspended connections
 *   SAMPLE.NOW key, JSON.GET key        reply OK at once
 *   SAMPLE.SEARCH                       does the same without a key
 *   SAMPLE.COUNT                        returns the number of the node's keys
 *   SAMPLE.LIST                         returns a map with that number as its only field and value
 *   HIMPORT PREPARE, SAMPLE.BULK OPEN   are declared like HIMPORT PREPARE in Redis 8.10, which keeps connection state
 *   HIMPORT SET key, SAMPLE.BULK ADD key
 */
#include <stddef.h>

typedef int command_fn(void *ctx, void **argv, int argc);

static struct {
    void (*SetModuleAttribs)(void *ctx, const char *name, int version, int api_version);
    int (*CreateCommand)(void *ctx, const char *name, command_fn *fn, const char *flags, int first, int last, int step);
    int (*CreateSubcommand)(void *cmd, const char *name, command_fn *fn, const char *flags, int first, int last,
                            int step);
    void *(*GetCommand)(void *ctx, const char *name);
    int (*SetCommandInfo)(void *cmd, const void *info);
    int (*ReplyWithSimpleString)(void *ctx, const char *text);
    void *(*BlockClient)(void *ctx, command_fn *reply, command_fn *timeout, void *free_data, long long timeout_ms);
    int (*UnblockClient)(void *client, void *data);
    int (*ReplyWithLongLong)(void *ctx, long long value);
    int (*ReplyWithMap)(void *ctx, long count);
    unsigned long long (*DbSize)(void *ctx);
} api;

static void *suspended[256];
static size_t suspended_count;

static int reply_ok(void *ctx, void **argv, int argc) {
    (void)argv, (void)argc;
    return api.ReplyWithSimpleString(ctx, "OK");
}

static int count(void *ctx, void **argv, int argc) {
    (void)argv, (void)argc;
    return api.ReplyWithLongLong(ctx, (long long)api.DbSize(ctx));
}

static int list(void *ctx, void **argv, int argc) {
    api.ReplyWithMap(ctx, 1);
    count(ctx, argv, argc);
    return count(ctx, argv, argc);
}

static int suspend(void *ctx, void **argv, int argc) {
    if (suspended_count == sizeof(suspended) / sizeof(*suspended)) return reply_ok(ctx, argv, argc);
    suspended[suspended_count++] = api.BlockClient(ctx, reply_ok, NULL, NULL, 0);
    return 0;
}

static int resume(void *ctx, void **argv, int argc) {
    while (suspended_count > 0) api.UnblockClient(suspended[--suspended_count], NULL);
    return reply_ok(ctx, argv, argc);
}

/* The layouts of RedisModuleCommandInfoVersion and RedisModuleCommandInfo. */
struct info_version {
    int version;
    size_t history_size, key_spec_size, argument_size;
};

struct info {
    const struct info_version *version;
    const void *summary, *complexity, *since, *history;
    const char *tips;
    int arity;
    const void *key_specs, *arguments;
};

static int add_container(void *ctx, const char *name, const char *setup, const char *full_setup, const char *write) {
    static const struct info_version version = {.version = 1};
    static const struct info everywhere = {.version = &version, .tips = "request_policy:all_shards"};
    return api.CreateCommand(ctx, name, NULL, "", 0, 0, 0) ||
           api.CreateSubcommand(api.GetCommand(ctx, name), setup, reply_ok, "deny-oom", 0, 0, 0) ||
           api.CreateSubcommand(api.GetCommand(ctx, name), write, reply_ok, "write deny-oom", 2, 2, 1) ||
           api.SetCommandInfo(api.GetCommand(ctx, full_setup), &everywhere);
}

int RedisModule_OnLoad(void *ctx);

int RedisModule_OnLoad(void *ctx) {
    int (*get_api)(const char *name, void *out) = *(int (**)(const char *, void *))ctx;
#define LOAD(name) get_api("RedisModule_" #name, (void *)&api.name)
    if (LOAD(SetModuleAttribs) || LOAD(CreateCommand) || LOAD(CreateSubcommand) || LOAD(GetCommand) ||
        LOAD(SetCommandInfo) || LOAD(ReplyWithSimpleString) || LOAD(BlockClient) || LOAD(UnblockClient) ||
        LOAD(ReplyWithLongLong) || LOAD(ReplyWithMap) || LOAD(DbSize))
        return 1;
    api.SetModuleAttribs(ctx, "sample", 1, 1);
    if (!api.GetCommand(ctx, "himport") && add_container(ctx, "himport", "prepare", "himport|prepare", "set")) return 1;
    return add_container(ctx, "sample.bulk", "open", "sample.bulk|open", "add") ||
           api.CreateCommand(ctx, "sample.read", suspend, "readonly fast", 1, 1, 1) ||
           api.CreateCommand(ctx, "sample.write", suspend, "write", 1, 1, 1) ||
           api.CreateCommand(ctx, "sample.resume", resume, "admin", 0, 0, 0) ||
           api.CreateCommand(ctx, "sample.now", reply_ok, "readonly", 1, 1, 1) ||
           api.CreateCommand(ctx, "JSON.GET", reply_ok, "readonly", 1, 1, 1) ||
           api.CreateCommand(ctx, "sample.count", count, "readonly", 0, 0, 0) ||
           api.CreateCommand(ctx, "sample.list", list, "readonly", 0, 0, 0) ||
           api.CreateCommand(ctx, "sample.search", reply_ok, "readonly", 0, 0, 0);
}

/*
 * A server module that has the name of keyway.so and one of its commands, but an earlier version. With the path of
 * keyway.so as its argument, it runs the real module under that version instead. With "no-interface", it has the
 * current version, and reports it like the module of 0.2.0.
 */
#include <dlfcn.h>
#include <string.h>

#include "base/module_version.h"
#include "module/server/api.h"

rm_api rm;

static int reply_ok(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    return rm.ReplyWithSimpleString(context, "OK");
}

static int reply_with_version(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    return rm.ReplyWithLongLong(context, KW_MODULE_VERSION);
}

/* The server ignores the module's own SetModuleAttribs(), because it is the second one. */
static int load_real_module(rm_context *context, const char *path) {
    int (*on_load)(rm_context *, rm_string **, int);
    void *library = dlopen(path, RTLD_NOW), *symbol = library ? dlsym(library, "RedisModule_OnLoad") : NULL;
    memcpy(&on_load, &symbol, sizeof on_load);
    return symbol ? on_load(context, NULL, 0) : RM_ERROR;
}

int RedisModule_OnLoad(rm_context *context, rm_string **argv, int argc) {
    int (*look_up)(const char *, void *);
    memcpy(&look_up, context, sizeof look_up);
#define LOOK_UP(result, name, ...) look_up("RedisModule_" #name, &rm.name);
    RM_REQUIRED_API(LOOK_UP)
    bool is_current = argc > 0 && strcmp(rm.StringPtrLen(argv[0], NULL), "no-interface") == 0;
    rm.SetModuleAttribs(context, "keyway", is_current ? KW_MODULE_VERSION : KW_MODULE_VERSION - 1, 1);
    if (is_current) return rm.CreateCommand(context, KW_MODULE_VERSION_COMMAND, reply_with_version, "fast", 0, 0, 0);
    if (argc > 0) return load_real_module(context, rm.StringPtrLen(argv[0], NULL));
    return rm.CreateCommand(context, "kw.reserve", reply_ok, "fast", 0, 0, 0);
}

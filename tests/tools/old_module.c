/* A server module that has the name of keyway.so and one of its commands, but an earlier version. */
#include <string.h>

#include "base/module_version.h"
#include "module/server/api.h"

rm_api rm;

static int reply_ok(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    return rm.ReplyWithSimpleString(context, "OK");
}

int RedisModule_OnLoad(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    int (*look_up)(const char *, void *);
    memcpy(&look_up, context, sizeof look_up);
#define LOOK_UP(result, name, ...) look_up("RedisModule_" #name, &rm.name);
    RM_REQUIRED_API(LOOK_UP)
    rm.SetModuleAttribs(context, "keyway", KW_MODULE_VERSION - 1, 1);
    return rm.CreateCommand(context, "kw.reserve", reply_ok, "fast", 0, 0, 0);
}

/* Looks up the server's functions. */
#include "module/server/api.h"

#include <string.h>

rm_api rm;
rm_context *kw_context;

static bool look_up(rm_context *context, const char *name, void *function) {
    int (*get_api)(const char *, void *);
    memcpy(&get_api, context, sizeof(get_api)); /* every context starts with this function */
    return get_api(name, function) == RM_OK;
}

bool kw_server_api_load(rm_context *context) {
    bool complete = true;
#define REQUIRE(result, name, ...) complete &= look_up(context, "RedisModule_" #name, &rm.name);
#define REQUEST(result, name, ...) (void)look_up(context, "RedisModule_" #name, &rm.name);
    RM_REQUIRED_API(REQUIRE)
    RM_OPTIONAL_API(REQUEST)
    return complete;
}

bool kw_server_api_has(rm_context *context, const char *name) {
    void *function;
    return look_up(context, name, &function);
}

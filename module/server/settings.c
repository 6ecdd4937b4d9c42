/* The parsers of CONFIG GET, ACL GETUSER and the configuration file. */
#include "module/server/settings.h"

#include <glob.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "module/lib/reply.h"
#include "module/server/call.h"
#include "module/server/safety.h"

enum { INCLUDE_DEPTH_MAX = 4, LINE_SIZE = 1024 };

struct kw_text kw_server_settings_get(const char *name, char value[KW_SETTING_SIZE]) {
    struct kw_arena arena = {0};
    struct kw_text_list pair =
        kw_reply_strings(&arena, kw_server_call_copy(&arena, rm.Call(kw_context, "CONFIG", "cc", "GET", name)));
    struct kw_text text = pair.count > 1 ? pair.items[1] : KW_TEXT("");
    snprintf(value, KW_SETTING_SIZE, "%.*s", (int)text.len, text.data);
    kw_arena_deinit(&arena);
    return (struct kw_text){value, strlen(value)};
}

/* The previous value is saved in an unrelated setting, where a detach looks for it (cluster/nodes/node_config.c). */
void kw_server_settings_prevent_elections(void) {
    char value[KW_SETTING_SIZE], marked[2 * KW_SETTING_SIZE];
    if (kw_text_is(kw_server_settings_get("cluster-replica-no-failover", value), "yes")) {
        kw_safety_report(KW_SAFETY_ELECTIONS, false);
        return;
    }
    const char *gap = kw_server_settings_get("ignore-warnings", value).len ? " " : "";
    snprintf(marked, sizeof(marked), "%s%skeyway:cluster-replica-no-failover=no", value, gap);
    rm_reply *reply =
        rm.Call(kw_context, "CONFIG", "ccccc", "SET", "cluster-replica-no-failover", "yes", "ignore-warnings", marked);
    (void)kw_safety_check_call(KW_SAFETY_ELECTIONS, reply);
}

bool kw_server_settings_prevent_yield(bool on) {
    static const char name[] = "busy-reply-threshold", one_day_ms[] = "86400000";
    static char saved[KW_SETTING_SIZE]; /* empty unless the setting is raised */
    bool is_raised = saved[0] != '\0';
    if (on == is_raised) return true;
    if (on && !kw_server_settings_get(name, saved).len) return false;
    rm_reply *reply = rm.Call(kw_context, "CONFIG", "ccc", "SET", name, on ? one_day_ms : saved);
    bool is_set = kw_server_call_succeeded(reply, "set 'busy-reply-threshold'");
    if (!on || !is_set) saved[0] = '\0'; /* after a failure, the next call must not report success */
    return is_set;
}

/* Returns the last value of 'appendonly' in the files that match `pattern` and those they include, or else `value`. */
static int read_appendonly(const char *pattern, int value, int depth) {
    glob_t paths;
    if (depth > INCLUDE_DEPTH_MAX || glob(pattern, 0, NULL, &paths) != 0) return value;
    for (size_t i = 0; i < paths.gl_pathc; i++) {
        char line[LINE_SIZE], name[16], argument[LINE_SIZE];
        FILE *file = fopen(paths.gl_pathv[i], "re");
        while (file && fgets(line, sizeof(line), file)) {
            if (sscanf(line, "%15s%*[ \t\"']%1023[^\"'\r\n]", name, argument) != 2) continue;
            if (strcasecmp(name, "appendonly") == 0) value = strncasecmp(argument, "yes", 3) == 0;
            if (strcasecmp(name, "include") == 0) value = read_appendonly(argument, value, depth + 1);
        }
        if (file) fclose(file);
    }
    globfree(&paths);
    return value;
}

int kw_server_settings_saved_appendonly(const char *path) {
    return read_appendonly(path, KW_SETTING_UNSET, 0);
}

bool kw_server_settings_default_user_is_locked_out(void) {
    struct kw_arena arena = {0};
    struct kw_text user = kw_server_call_copy(&arena, rm.Call(kw_context, "ACL", "cc", "GETUSER", "default"));
    bool is_disabled = kw_text_contains(user, "\r\noff\r\n");
    bool has_all = kw_text_contains(user, "\r\n+@all\r\n$4\r\nkeys\r\n$2\r\n~*\r\n");
    kw_arena_deinit(&arena);
    return is_disabled && !has_all;
}

/*
 * Guards against settings that lose data when the server starts: a default user that may not replay the append-only
 * file, and an 'appendonly' that was changed only at runtime. cluster/nodes/restart_risk.h reports what remains.
 */
#include <glob.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "module/module.h"

enum { INCLUDE_DEPTH_MAX = 4, LINE_SIZE = 1024, UNSET = -1 };

static char config_file[PATH_MAX]; /* "" if the server has none */
static bool starts_with_aof;       /* as far as is known, at the next start */

static bool has_aof(void) {
    return rm.GetContextFlags(kw_context) & RM_HAS_AOF;
}

void kw_startup_init(void) {
    rm_info *info = rm.GetServerInfo(NULL, "server");
    const char *path = rm.ServerInfoGetFieldC(info, "config_file");
    snprintf(config_file, sizeof config_file, "%s", path ? path : "");
    rm.FreeServerInfo(NULL, info);
    starts_with_aof = has_aof();
}

/* No client can log in as a disabled user, so this gives nothing to any client. */
void kw_startup_allow_replay(void) {
    static bool done;
    if (done) return;
    done = true;
    rm_reply *reply = has_aof() ? rm.Call(kw_context, "ACL", "cc", "GETUSER", "default") : NULL;
    if (!reply) return;
    kw_text user;
    user.bytes = rm.CallReplyProto(reply, &user.length);
    bool is_disabled = kw_text_contains(user, "\r\noff\r\n");
    bool may_replay = kw_text_contains(user, "\r\n+@all\r\n$4\r\nkeys\r\n$2\r\n~*\r\n");
    rm.FreeCallReply(reply);
    if (!is_disabled || may_replay) return;
    if (kw_call_succeeded(rm.Call(kw_context, "ACL", "cccc", "SETUSER", "default", "~*", "+@all"),
                          "let the default user replay the append-only file"))
        rm.Log(kw_context, "warning",
               "Gave the disabled default user all permissions, because the server would otherwise skip transactions "
               "in its append-only file. Change its rule to 'user default off ~* &* +@all'.");
}

/* Returns the last value of 'appendonly' in the files that match `pattern` and those they include, or else `value`. */
static int read_appendonly(const char *pattern, int value, int depth) {
    glob_t paths;
    if (depth > INCLUDE_DEPTH_MAX || glob(pattern, 0, NULL, &paths) != 0) return value;
    for (size_t i = 0; i < paths.gl_pathc; i++) {
        char line[LINE_SIZE], name[16], argument[LINE_SIZE];
        FILE *file = fopen(paths.gl_pathv[i], "re");
        while (file && fgets(line, sizeof line, file)) {
            if (sscanf(line, "%15s%*[ \t\"']%1023[^\"'\r\n]", name, argument) != 2) continue;
            if (strcasecmp(name, "appendonly") == 0) value = strncasecmp(argument, "yes", 3) == 0;
            if (strcasecmp(name, "include") == 0) value = read_appendonly(argument, value, depth + 1);
        }
        if (file) fclose(file);
    }
    globfree(&paths);
    return value;
}

bool kw_startup_aof_is_unsaved(void) {
    bool enabled = has_aof();
    if (enabled != starts_with_aof && read_appendonly(config_file, UNSET, 0) == enabled) starts_with_aof = enabled;
    return enabled != starts_with_aof;
}

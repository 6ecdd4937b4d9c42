/* Encodes a command as an EVAL of the wrapper script, with its keys in KEYS and the entire command in ARGV. */
#include "proxy/scripting/wrap.h"

#include <stdio.h>

#include "lua/scripts/embedded.h"

bool kw_script_wrap_wanted(const struct kw_command *cmd) {
    return cmd->traits & KW_TRAIT_SCRIPT_WRAP;
}

void kw_script_wrap_encode(struct kw_str *out, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* planning has already found the keys */
    char count[16];
    snprintf(count, sizeof(count), "%u", keys.count);
    kw_str_resp_array(out, 3 + keys.count + argc);
    kw_str_resp_text(out, "EVAL");
    kw_str_resp_text(out, kw_lua_wrappers_command);
    kw_str_resp_text(out, count);
    for (unsigned i = 0; i < keys.count; i++) kw_str_resp_bulk(out, argv[keys.pos[i]].data, argv[keys.pos[i]].len);
    for (size_t i = 0; i < argc; i++) kw_str_resp_bulk(out, argv[i].data, argv[i].len);
    kw_key_positions_deinit(&keys);
}

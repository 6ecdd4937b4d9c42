/* A per-worker cache of script profiles, and the builder that embeds a script in the cross-slot runtime. */
#include "lua/registry/profile.h"

#include <ctype.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/catalog/command.h"
#include "cluster/slot.h"
#include "cluster/txn/coordinator.h"
#include "lua/registry/scripts.h"
#include "lua/rewrite/analysis.h"
#include "lua/rewrite/shebang.h"
#include "lua/rewrite/tokens.h"
#include "lua/scripts/embedded.h"

enum { MAX_BYTES = 32 * 1024 * 1024, PROBATION_RUNS = 8 };

/* A wrong guess costs one step and a right one saves at least two, so guessing pays off at a hit rate of one third. */
enum { HOME_REWARD = 2, HOME_THRESHOLD = 4, MAX_HOME_SCORE = 8 };

static const uint64_t REMOTE_MEMORY_US = 600ULL * 1000 * 1000;

void kw_script_profiles_deinit(struct kw_script_profiles *profiles) {
    struct kw_table_node *next;
    for (struct kw_table_node *node = kw_table_next(&profiles->table, NULL); node; node = next) {
        struct kw_script_profile *profile = KW_CONTAINER_OF(node, struct kw_script_profile, node);
        next = kw_table_next(&profiles->table, node);
        kw_str_deinit(&profile->source);
        kw_txn_script_release(profile->runtime);
        kw_free(profile);
    }
    kw_table_deinit(&profiles->table);
    *profiles = (struct kw_script_profiles){0};
}

struct kw_script_profile *kw_script_profile_find(const struct kw_script_profiles *profiles, const char *sha1) {
    struct kw_table_node *node = kw_table_find(&profiles->table, sha1, KW_SHA1_HEX);
    return node ? KW_CONTAINER_OF(node, struct kw_script_profile, node) : NULL;
}

/* Returns the command that the next string in the script names, or NULL at the end. */
static const struct kw_command *next_command(struct kw_lua_scan *scan, struct kw_lua_token *token) {
    while ((*token = kw_lua_next(scan)).kind != KW_LUA_END) {
        const struct kw_command *cmd = token->kind == KW_LUA_STRING ? kw_command_lookup(token->data, token->len) : NULL;
        if (cmd) return cmd;
    }
    return NULL;
}

static bool has_effects(const struct kw_command *cmd) {
    return cmd->flags & KW_CMD_WRITE || cmd->serving->how == KW_SERVE_PUBLISH;
}

static struct kw_script_profile *add_profile(struct kw_script_profiles *profiles, const char *sha1,
                                             const struct kw_arg *text) {
    struct kw_lua_scan scan = {text->data, text->data + text->len};
    struct kw_lua_token token;
    if (profiles->bytes > MAX_BYTES) kw_script_profiles_deinit(profiles);
    struct kw_script_profile *profile = kw_calloc(1, sizeof(*profile));
    memcpy(profile->sha1, sha1, KW_SHA1_HEX);
    kw_str_append(&profile->source, text->data, text->len);
    profile->analysis = kw_script_analyze(text->data, text->len, false);
    for (const struct kw_command *cmd; (cmd = next_command(&scan, &token));)
        profile->mentions_writes |= has_effects(cmd);
    kw_table_add(&profiles->table, &profile->node, profile->sha1, KW_SHA1_HEX);
    profiles->bytes += sizeof(*profile) + text->len;
    return profile;
}

struct kw_script_profile *kw_script_profile_of_digest(struct kw_script_profiles *profiles, struct kw_scripts *scripts,
                                                      const struct kw_arg *sha1) {
    char digest[KW_SHA1_HEX + 1] = "";
    if (sha1->len != KW_SHA1_HEX) return NULL;
    kw_sha1_to_lower(sha1->data, digest);
    struct kw_script_profile *profile = kw_script_profile_find(profiles, digest);
    uint64_t changes = kw_scripts_changes(scripts);
    if (profile && profile->source_known == changes) return profile;
    struct kw_str text = {0};
    kw_str_append(&text, "", 0);
    bool known = kw_scripts_find(scripts, digest, KW_SHA1_HEX, kw_scripts_sequence(scripts), &text);
    if (known && !profile) profile = add_profile(profiles, digest, &(struct kw_arg){text.data, text.len});
    if (known) profile->source_known = changes;
    kw_str_deinit(&text);
    return known ? profile : NULL;
}

struct kw_script_profile *kw_script_profile_of_text(struct kw_script_profiles *profiles, struct kw_scripts *scripts,
                                                    const struct kw_arg *text) {
    char digest[KW_SHA1_HEX + 1];
    uint64_t changes = kw_scripts_changes(scripts);
    kw_sha1_hex(text->data, text->len, digest);
    struct kw_script_profile *profile = kw_script_profile_find(profiles, digest);
    if (!profile) profile = add_profile(profiles, digest, text);
    if (profile->source_known != changes) kw_scripts_register(scripts, text->data, text->len);
    profile->source_known = changes;
    return profile;
}

/* Appends a table field in the format of scripts/txn/keyspecs.lua, unless the node must be queried for it. */
static void append_key_spec(struct kw_str *out, const struct kw_command *cmd, const struct kw_lua_token *name) {
    char field[80];
    int len = snprintf(field, sizeof(field), "['%.*s']='", (int)name->len, name->data);
    bool is_simple = cmd->origin == KW_COMMAND_REDIS && !cmd->container && (cmd->keys_simple || !cmd->key_spec_count);
    if (!is_simple || len >= (int)sizeof(field) || strstr(out->data, field)) return;
    kw_str_printf(out, "%s%c", field, has_effects(cmd) ? 'w' : 'r');
    if (cmd->first_key != 1 || cmd->last_key != 1)
        kw_str_printf(out, " %d %d %d %d", cmd->arity, cmd->first_key, cmd->last_key, cmd->key_step);
    kw_str_append_text(out, "',");
}

static bool is_name_byte(char byte) {
    return isalnum((unsigned char)byte) || byte == '_';
}

/* Returns true if the name at `at` is only the field `redis.pcall`, or a deterministic function of `math`. */
static bool is_harmless_use(const char *text, const char *at, const char *name) {
    if (strcmp(name, "pcall") == 0) return at - text >= 6 && memcmp(at - 6, "redis.", 6) == 0;
    return strcmp(name, "math") == 0 && at[4] == '.' && islower((unsigned char)at[5]) &&
           strncmp(at + 5, "random", 6) != 0;
}

/* Returns false if the script cannot use a global that scripts/txn/guards.lua replaces. Comments count as code. */
static bool needs_guards(const struct kw_str *source) {
    static const char *const names[] = {"pcall", "xpcall", "math", "coroutine", "_G", "loadstring", "load", "getfenv"};
    const char *text = source->data, *end = text + source->len;
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        size_t len = strlen(names[i]);
        for (const char *at = text; (at = memmem(at, (size_t)(end - at), names[i], len)); at += len) {
            bool is_full_name = (at == text || !is_name_byte(at[-1])) && !is_name_byte(at[len]);
            if (is_full_name && !is_harmless_use(text, at, names[i])) return true;
        }
    }
    return false;
}

/* Fills in lua/scripts/txn/embedded.lua, and appends the runtime. */
static void build_runtime(struct kw_script_profile *profile) {
    const struct kw_str *source = &profile->source;
    profile->runtime = kw_txn_script_new();
    struct kw_str *text = &profile->runtime->text, specs = {0};
    struct kw_lua_scan scan = {source->data, source->data + source->len};
    struct kw_lua_token token;
    struct kw_arg runtime = kw_txn_runtime();
    size_t body = kw_script_skip_shebang(source->data, source->len);
    kw_str_append_text(&specs, "{");
    for (const struct kw_command *cmd; (cmd = next_command(&scan, &token));) append_key_spec(&specs, cmd, &token);
    const char *rest = kw_lua_append_until(text, kw_lua_txn_embedded, "PROXY_CODE()");
    kw_str_append_text(text, body ? "\n" : " ");
    kw_str_append(text, source->data + body, source->len - body);
    kw_str_append_text(text, "\n");
    rest = kw_lua_append_until(text, rest, "PROXY_SHA1");
    kw_lua_append_string(text, profile->sha1, KW_SHA1_HEX);
    rest = kw_lua_append_until(text, rest, "PROXY_SPECS");
    kw_str_printf(text, "%s}", specs.data);
    rest = kw_lua_append_until(text, rest, "PROXY_NEEDS_GUARDS");
    kw_str_append_text(text, needs_guards(source) ? "true" : "false");
    rest = kw_lua_append_until(text, rest, "PROXY_SOURCE");
    kw_lua_append_string(text, source->data, source->len);
    kw_str_append_text(text, rest);
    kw_str_append(text, runtime.data, runtime.len);
    kw_str_deinit(&specs);
}

struct kw_txn_script *kw_script_profile_runtime(struct kw_script_profiles *profiles, struct kw_script_profile *profile,
                                                struct kw_scripts *scripts) {
    uint64_t changes = kw_scripts_changes(scripts);
    if (profile->untagged.runs + profile->tagged.runs < 2)
        return NULL; /* not worth it for a script that is called only once */
    if (!profile->runtime) {
        build_runtime(profile);
        profiles->bytes += profile->runtime->text.len;
    }
    if (profile->runtime_known != changes)
        (void)kw_scripts_add(scripts, profile->runtime->text.data, profile->runtime->text.len, profile->runtime->sha1);
    profile->runtime_known = changes;
    return profile->runtime;
}

struct kw_script_reach *kw_script_profile_reach(struct kw_script_profile *profile, struct kw_arg first_key) {
    return kw_slot_has_tag(first_key.data, first_key.len) ? &profile->tagged : &profile->untagged;
}

bool kw_script_reach_needs_token(const struct kw_script_reach *reach, uint64_t now_us) {
    return reach->runs < PROBATION_RUNS || (reach->remote_us && now_us - reach->remote_us < REMOTE_MEMORY_US);
}

unsigned kw_script_reach_token_levels(const struct kw_script_reach *reach) {
    return reach->remote_runs < PROBATION_RUNS ? UINT_MAX : reach->levels;
}

void kw_script_reach_record(struct kw_script_reach *reach, const struct kw_txn_summary *summary, uint64_t now_us) {
    if (summary->ran && reach->runs < PROBATION_RUNS) reach->runs++;
    if (summary->ran && summary->used_remote && reach->remote_runs < PROBATION_RUNS) reach->remote_runs++;
    if (summary->used_remote) reach->remote_us = now_us;
    if (summary->levels > reach->levels) reach->levels = summary->levels;
}

bool kw_script_profile_expects_home(const struct kw_script_profile *profile) {
    return profile->home_score >= HOME_THRESHOLD;
}

void kw_script_profile_record_home(struct kw_script_profile *profile, bool read_at_home) {
    if (read_at_home && profile->home_score < MAX_HOME_SCORE) profile->home_score += HOME_REWARD;
    if (!read_at_home && profile->home_score > 0) profile->home_score--;
}

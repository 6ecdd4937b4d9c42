/* See texts.h. The commands that scripts may call, and where their keys are, come from the command table. */
#include "lua/across/texts.h"

#include <ctype.h>
#include <pthread.h>
#include <string.h>

#include "base/base.h"
#include "base/str.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/command.h"
#include "cluster/slot.h"

static struct kw_across_text texts[KW_ACROSS_STEPS];
static char tags[KW_SLOT_COUNT * KW_ACROSS_TAG + 1];
static struct kw_str takeover;
static pthread_once_t once = PTHREAD_ONCE_INIT;

static void find_tags(void) {
    static const char letters[] = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    const size_t base = sizeof(letters) - 1;
    unsigned missing = KW_SLOT_COUNT;
    for (size_t n = 0; missing > 0; n++) {
        char tag[KW_ACROSS_TAG] = {letters[n / base / base], letters[n / base % base], letters[n % base]};
        char *at = &tags[kw_slot_of_key(tag, sizeof(tag)) * KW_ACROSS_TAG];
        if (*at) continue;
        memcpy(at, tag, sizeof(tag));
        missing--;
    }
}

/* "wi1R0,1,0": work.lua reads it. r or w; by index or keyword; a range, or a number of keys. */
static void put_spec(struct kw_str *out, const struct kw_key_spec *spec) {
    kw_str_printf(out, "%c%c%d", spec->flags & KW_KEY_RO ? 'r' : 'w', spec->begin == KW_BEGIN_INDEX ? 'i' : 'k',
                  spec->begin_at);
    for (const char *c = spec->keyword; c && *c; c++) kw_str_printf(out, "%c", tolower((unsigned char)*c));
    kw_str_printf(out, "%c%d,%d,%d ", spec->find == KW_FIND_RANGE ? 'R' : 'N', spec->numbers[0], spec->numbers[1],
                  spec->numbers[2]);
}

static bool is_known(const struct kw_key_spec *spec) {
    return spec->begin != KW_BEGIN_UNKNOWN && spec->find != KW_FIND_UNKNOWN && !(spec->flags & KW_KEY_NOT_KEY);
}

/* Without a key a command would see one shard only, apart from these. */
static bool needs_no_key(const struct kw_command *cmd) {
    static const char *const names[] = {"ping", "echo", "time", "lolwut", "publish", "spublish"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (strcmp(cmd->name, names[i]) == 0) return true;
    }
    return false;
}

static bool may_call(const struct kw_command *cmd) {
    return !(cmd->flags & KW_CMD_NOSCRIPT) && kw_client_user_may(cmd) && cmd->origin == KW_COMMAND_REDIS;
}

bool kw_across_command_is_known(const struct kw_command *cmd) {
    bool has_keys = false;
    for (unsigned i = 0; i < cmd->key_spec_count; i++) has_keys |= is_known(&cmd->key_specs[i]);
    return may_call(cmd) && (has_keys || needs_no_key(cmd));
}

static void put_commands(struct kw_str *out) {
    struct kw_str refused = {0};
    kw_str_append_text(out, "local COMMANDS=\"\\n");
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (!kw_across_command_is_known(cmd)) {
            if (!cmd->parent) kw_str_printf(&refused, " %s", cmd->name);
            continue;
        }
        kw_str_printf(out, "%s ", cmd->name);
        for (unsigned i = 0; i < cmd->key_spec_count; i++) {
            if (is_known(&cmd->key_specs[i])) put_spec(out, &cmd->key_specs[i]);
        }
        kw_str_printf(out, "%s\\n", strcmp(cmd->name, "sort") == 0 ? "wk2storeR0,1,0 " : "");
    }
    kw_str_printf(out, "\" local REFUSED=\"%s \"\n", refused.data);
    kw_str_deinit(&refused);
}

static void make(void) {
    static const char *const bodies[KW_ACROSS_STEPS] = {
        [KW_ACROSS_LOCK] = kw_across_lock,       [KW_ACROSS_WORK] = kw_across_work,
        [KW_ACROSS_RESOLVE] = kw_across_resolve, [KW_ACROSS_UNLOCK] = kw_across_unlock,
        [KW_ACROSS_FORGET] = kw_across_forget,   [KW_ACROSS_SWEEP] = kw_across_sweep,
        [KW_ACROSS_OPEN] = kw_across_open,       [KW_ACROSS_BAR] = kw_across_bar,
        [KW_ACROSS_PEEK] = kw_across_peek,
    };
    find_tags();
    kw_str_append_text(&takeover, "local function across(ARGV)\n");
    kw_str_append_text(&takeover, kw_across_head);
    kw_str_append_text(&takeover, kw_across_sweep);
    kw_str_append_text(&takeover, kw_across_tail);
    kw_str_append_text(&takeover, "end\n");
    for (size_t i = 0; i < KW_ACROSS_STEPS; i++) {
        struct kw_str text = {0};
        if (i == KW_ACROSS_WORK) {
            put_commands(&text);
            kw_str_append_text(&text, kw_across_shapes);
            kw_str_append_text(&text, kw_across_spelled);
        }
        kw_str_append_text(&text, kw_across_head);
        kw_str_append_text(&text, bodies[i]);
        kw_str_append_text(&text, kw_across_tail);
        texts[i] = (struct kw_across_text){.text = text.data, .len = text.len};
        kw_sha1_hex(text.data, text.len, texts[i].sha1);
    }
}

const struct kw_across_text *kw_across_text(enum kw_across_step step) {
    pthread_once(&once, make);
    return &texts[step];
}

const char *kw_across_takeover(void) {
    pthread_once(&once, make);
    return takeover.data;
}

const char *kw_across_tags(void) {
    return kw_across_tag(0);
}

const char *kw_across_tag(unsigned slot) {
    pthread_once(&once, make);
    return &tags[slot * KW_ACROSS_TAG];
}

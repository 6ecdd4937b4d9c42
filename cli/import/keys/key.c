/* Resolves each key to its copy, and to the connections that reach both. */
#include "cli/import/keys/key.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/connect/naming.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"

struct kw_import_key *kw_import_key_duplicate(const struct kw_import_key *from) {
    struct kw_import_key *key = kw_calloc(1, sizeof(*key) + 1 + from->len + from->copy_len);
    key->source = from->source;
    key->from = from->from;
    key->to = from->to;
    key->database = from->database;
    key->into = from->into;
    key->is_late = from->is_late;
    key->is_vector_set = from->is_vector_set;
    key->len = from->len;
    key->copy_len = from->copy_len;
    key->bytes[0] = (char)from->database;
    key->name = memcpy(key->bytes + 1, from->name, from->len);
    key->copy = memcpy(key->bytes + 1 + from->len, from->copy, from->copy_len);
    return key;
}

static struct kw_arg text_of(const struct kw_str *name) {
    return (struct kw_arg){name->len > 0 ? name->data : "", name->len};
}

/* Returns the source that owned the name's slot when the job began. */
static struct kw_import_source *owner_of(struct kw_import_job *job, struct kw_arg name) {
    return &job->sources[job->owners != NULL ? job->owners[kw_slot_of_key(name.data, name.len)] : 0];
}

struct kw_import_key *kw_import_key_new(struct kw_import_source *source, unsigned database, struct kw_arg name) {
    struct kw_import_job *job = source->job;
    unsigned into = database;
    kw_str_clear(&job->scratch);
    kw_str_clear(&job->current_name);
    if (!job->options->to_target(&into, name, &job->scratch)) return NULL;
    struct kw_arg copy = text_of(&job->scratch);
    if (!job->options->to_source(&(unsigned){into}, copy, &job->current_name)) return NULL;
    if (!kw_arg_same(name, text_of(&job->current_name))) {
        name = text_of(&job->current_name);
        source = owner_of(job, name);
    }
    struct kw_import_key key = {.source = source,
                                .database = database,
                                .into = into,
                                .name = name.data,
                                .len = name.len,
                                .copy = copy.data,
                                .copy_len = copy.len};
    key.from = kw_import_source_link(source, database);
    if (key.from == NULL) return NULL;
    key.to = kw_import_target_link(job, into);
    return key.to != NULL ? kw_import_key_duplicate(&key) : NULL;
}

struct kw_import_key *kw_import_key_of_copy(struct kw_import_job *job, unsigned database, struct kw_arg copy) {
    struct kw_str text = {0};
    struct kw_import_key *key = NULL;
    if (job->options->to_source(&database, copy, &text))
        key = kw_import_key_new(owner_of(job, text_of(&text)), database, text_of(&text));
    kw_str_deinit(&text);
    return key;
}

void kw_import_key_free(struct kw_import_key *key) {
    if (key == NULL || key->writes-- > 0) return;
    kw_free(key->reason);
    kw_free(key);
}

const char *kw_import_key_format(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]) {
    struct kw_str text = {0};
    kw_cli_naming_format(&text, key->name, key->len, KW_IMPORT_SHOWN / 5);
    if (text.len == 0) kw_str_append_text(&text, "''");
    if (key->database > 0) kw_str_printf(&text, " (database %u)", key->database);
    (void)snprintf(out, KW_IMPORT_SHOWN, "%s", text.data);
    kw_str_deinit(&text);
    return out;
}

/*
 * MOVE, and COPY to another database: the two databases may be at different nodes, so the value travels through the
 * proxy, in three steps.
 *
 *   read     DUMP, with the time when it expires
 *   write    RESTORE in the other database
 *   delete   MOVE: if the value is still the one that was read; if not, it is read again
 *
 * A key that MOVE has not deleted yet is in both databases for a moment.
 */
#include <string.h>

#include <hiredis/hiredis.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/names/family.h"
#include "cluster/names/space.h"
#include "cluster/slot.h"
#include "proxy/commands/database.h"
#include "proxy/commands/gather.h"
#include "proxy/commands/handlers.h"
#include "proxy/names/reserved.h"
#include "proxy/request/group.h"
#include "proxy/request/steps.h"
#include "proxy/session/session.h"

enum { TRIES_MAX = 20 };
enum step { READ, WRITE, DELETE };

struct copy {
    struct kw_steps steps;
    enum step step;
    struct kw_str from, to; /* stored names */
    struct kw_str frame;    /* the next step */
    char sha1[48];          /* of the value that was read */
    bool replace, moves;
    unsigned tries;
};

static void copy_free(void *context) {
    struct copy *copy = context;
    kw_str_deinit(&copy->from);
    kw_str_deinit(&copy->to);
    kw_str_deinit(&copy->frame);
    kw_free(copy);
}

static const char read_script[] = "local v=redis.call('DUMP',KEYS[1]) if not v then return false end "
                                  "return {v,redis.call('PEXPIRETIME',KEYS[1]),redis.sha1hex(v)}";
static const char delete_script[] =
    "local v=redis.call('DUMP',KEYS[1]) if not v then return 1 end "
    "if redis.sha1hex(v)~=ARGV[1] then return 0 end return redis.call('UNLINK',KEYS[1])";

static void put_read(struct copy *copy) {
    copy->step = READ;
    kw_str_clear(&copy->frame);
    kw_str_resp_array(&copy->frame, 4);
    kw_str_resp_text(&copy->frame, "EVAL");
    kw_str_resp_text(&copy->frame, read_script);
    kw_str_resp_text(&copy->frame, "1");
    kw_str_resp_bulk(&copy->frame, copy->from.data, copy->from.len);
}

static void put_write(struct copy *copy, const redisReply *value, long long expires_ms) {
    char expires[24];
    snprintf(expires, sizeof(expires), "%lld", expires_ms > 0 ? expires_ms : 0);
    copy->step = WRITE;
    kw_str_clear(&copy->frame);
    kw_str_resp_array(&copy->frame, copy->replace ? 6 : 5);
    kw_str_resp_text(&copy->frame, "RESTORE");
    kw_str_resp_bulk(&copy->frame, copy->to.data, copy->to.len);
    kw_str_resp_text(&copy->frame, expires);
    kw_str_resp_bulk(&copy->frame, value->str, value->len);
    kw_str_resp_text(&copy->frame, "ABSTTL");
    if (copy->replace) kw_str_resp_text(&copy->frame, "REPLACE");
}

static void put_delete(struct copy *copy) {
    copy->step = DELETE;
    kw_str_clear(&copy->frame);
    kw_str_resp_array(&copy->frame, 5);
    kw_str_resp_text(&copy->frame, "EVAL");
    kw_str_resp_text(&copy->frame, delete_script);
    kw_str_resp_text(&copy->frame, "1");
    kw_str_resp_bulk(&copy->frame, copy->from.data, copy->from.len);
    kw_str_resp_text(&copy->frame, copy->sha1);
}

static struct kw_broadcast_options options_of(const struct copy *copy) {
    const struct kw_str *key = copy->step == WRITE ? &copy->to : &copy->from;
    return (struct kw_broadcast_options){
        .by_slot = true,
        .slot = (uint16_t)kw_slot_of_key(key->data, key->len),
        .plain = true,
        .tolerant = true,
    };
}

static void copy_on(struct kw_worker *worker, struct kw_request *parent) {
    struct copy *copy = parent->group->context;
    struct kw_broadcast_options options = options_of(copy);
    (void)worker;
    kw_broadcast_more(parent, copy->frame.data, copy->frame.len, &options);
}

static bool answer(struct kw_worker *worker, struct kw_request *parent, int done) {
    kw_request_reply_text(worker, parent, done ? ":1\r\n" : ":0\r\n", 4);
    return true;
}

/* The reply is the value, when it expires, and its SHA-1. Nil: there is no such key (any more). */
static bool was_read(struct kw_worker *worker, struct kw_request *parent, const redisReply *reply) {
    struct copy *copy = parent->group->context;
    const redisReply *value = kw_reply_at(reply, 0, REDIS_REPLY_STRING);
    const redisReply *expires = kw_reply_at(reply, 1, REDIS_REPLY_INTEGER);
    const redisReply *sha1 = kw_reply_at(reply, 2, REDIS_REPLY_STRING);
    if (!value || !expires || !sha1) return answer(worker, parent, copy->tries > 0);
    snprintf(copy->sha1, sizeof(copy->sha1), "%s", sha1->str);
    put_write(copy, value, expires->integer);
    return kw_steps_go_on(worker, parent);
}

static bool was_deleted(struct kw_worker *worker, struct kw_request *parent, const redisReply *reply) {
    struct copy *copy = parent->group->context;
    if (reply->type == REDIS_REPLY_INTEGER && reply->integer == 1) return answer(worker, parent, 1);
    if (++copy->tries == TRIES_MAX) {
        kw_request_reply_error(
            worker, parent,
            "INDOUBT MOVE could not finish because the key keeps changing. The key now exists in both databases.");
        return true;
    }
    copy->replace = true; /* what is there is an older copy */
    put_read(copy);
    return kw_steps_go_on(worker, parent);
}

static bool answered(struct kw_worker *worker, struct kw_request *parent) {
    struct copy *copy = parent->group->context;
    struct kw_request *part = parent->group->parts[0];
    redisReply *reply = kw_reply_parse(&part->reply);
    bool complete = true;
    if (!reply) {
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node");
    } else if (reply->type == REDIS_REPLY_ERROR && strncmp(reply->str, "BUSYKEY", 7) == 0) {
        complete = answer(worker, parent, 0);
    } else if (reply->type == REDIS_REPLY_ERROR) {
        kw_outq_splice(&parent->reply, &part->reply);
        parent->reply_type = '-';
    } else if (copy->step == READ) {
        complete = was_read(worker, parent, reply);
    } else if (copy->step == DELETE) {
        complete = was_deleted(worker, parent, reply);
    } else if (copy->moves) {
        put_delete(copy);
        complete = kw_steps_go_on(worker, parent);
    } else {
        complete = answer(worker, parent, 1);
    }
    if (reply) freeReplyObject(reply);
    return complete;
}

static void store_name(struct kw_str *out, unsigned database, const struct kw_arg *name) {
    const struct kw_space *space = kw_space_of(kw_space_number(database));
    if (!space) {
        kw_str_append(out, name->data, name->len);
        return;
    }
    char *stored = kw_malloc(kw_space_stored_length(space, name->data, name->len));
    kw_space_store(space, name->data, name->len, stored);
    kw_str_append(out, stored, kw_space_stored_length(space, name->data, name->len));
    kw_free(stored);
}

/* Whether that database can have no key of this name. If so, `error` is the reply. */
static bool refuses(const struct kw_session *session, unsigned database, const struct kw_arg *name,
                    struct kw_str *error) {
    const struct kw_space *space = kw_space_of(kw_space_number(database));
    if (database == 0 && kw_name_reserved(session, name, error)) return true;
    if (!space || !space->families) return false;
    if (kw_families_judge(space->families, name->data, name->len) <= KW_FAMILY_TAGGED) return false;
    kw_families_put_error(space->families, name, error);
    return true;
}

static void start(struct kw_session *session, const struct kw_command *cmd, struct copy *copy) {
    copy->steps.next = copy_on;
    put_read(copy);
    struct kw_broadcast_options options = options_of(copy);
    options.merge = answered;
    options.context = copy;
    options.free_context = copy_free;
    kw_broadcast(&session->pipeline, cmd, copy->frame.data, copy->frame.len, &options);
    session->pipeline.wait_idle = session->pipeline.queue_head != NULL; /* later commands find the copy */
}

void kw_cmd_move(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    unsigned database;
    if (!kw_database_number(session, &call->argv[2], &database, call->out)) return;
    if (database == session->pipeline.database) {
        kw_str_resp_error(call->out, "ERR source and destination objects are the same");
        return;
    }
    if (refuses(session, session->pipeline.database, &call->argv[1], call->out)) return;
    if (refuses(session, database, &call->argv[1], call->out)) return;
    struct copy *copy = kw_calloc(1, sizeof(*copy));
    copy->moves = true;
    store_name(&copy->from, session->pipeline.database, &call->argv[1]);
    store_name(&copy->to, database, &call->argv[1]);
    start(session, call->cmd, copy);
}

/* COPY source destination [DB number] [REPLACE] */
bool kw_copy_leaves_database(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc) {
    const struct kw_arg *number = NULL;
    bool replace = false, valid = true;
    for (size_t i = 3; i < argc; i++) {
        if (kw_arg_is(&argv[i], "replace")) {
            replace = true;
        } else if (kw_arg_is(&argv[i], "db") && i + 1 < argc) {
            number = &argv[++i];
        } else {
            valid = false;
        }
    }
    long long value;
    if (!valid || !number || (kw_arg_int(number, &value) && value == session->pipeline.database)) return false;
    unsigned database;
    struct kw_str error = {0};
    if (!kw_database_number(session, number, &database, &error) ||
        refuses(session, session->pipeline.database, &argv[1], &error) ||
        refuses(session, database, &argv[2], &error)) {
        kw_command_answer(session, &error);
    } else {
        struct copy *copy = kw_calloc(1, sizeof(*copy));
        copy->replace = replace;
        store_name(&copy->from, session->pipeline.database, &argv[1]);
        store_name(&copy->to, database, &argv[2]);
        start(session, cmd, copy);
    }
    kw_str_deinit(&error);
    return true;
}

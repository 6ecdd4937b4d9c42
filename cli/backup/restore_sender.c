/* Writes to the socket directly, because hiredis would buffer an entire command. Replies are read with hiredis. */
#include "cli/backup/restore_sender.h"

#include <errno.h>
#include <string.h>
#include <sys/socket.h>

#include "cli/connect/link.h"
#include "cli/connect/naming.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

enum {
    BATCH_BYTES = 256 * 1024,
    KEY_SHOWN_BYTES = 60,
    /* Backpressure from the replicas, well below the default output buffer limit that would disconnect them. */
    REPLICA_LAG_BYTES = 32 * 1024 * 1024,
    REPLICA_WAIT_MS = 2000,
    LAST_REPLICA_WAIT_MS = 20000,
    MEMBER_POLL_MS = 10,
};

void kw_restore_sender_deinit(struct kw_restore_sender *sender) {
    kw_str_deinit(&sender->out);
    kw_str_deinit(&sender->unsent_keys);
    kw_str_deinit(&sender->sent_keys);
}

static void fail_connection(struct kw_restore_sender *sender, const char *reason) {
    kw_report_error("Lost the connection to node %s: %s.", sender->node->name, reason);
    sender->failed = true;
}

static void fail_command(struct kw_restore_sender *sender, struct kw_arg key, const char *error) {
    struct kw_str name = {0};
    if (!kw_backup_shards_accept(sender->shards, error)) {
        sender->rejected = true;
        return;
    }
    sender->failed = true;
    kw_cli_naming_format(&name, key.data, key.len, KEY_SHOWN_BYTES - 1);
    kw_report_key_error("Cannot restore '%s' on node %s: %s", name.len > 0 ? name.data : "", sender->node->name, error);
    kw_str_deinit(&name);
}

/* Each key is stored as a length byte and that many bytes. */
static void read_replies(struct kw_restore_sender *sender) {
    const struct kw_str *keys = &sender->sent_keys;
    for (size_t at = 0; at < keys->len && !sender->failed; at += 1 + (size_t)keys->data[at]) {
        redisReply *reply = kw_cli_link_reply(sender->node->link);
        if (reply == NULL)
            fail_connection(sender, kw_cli_link_failure(sender->node->link));
        else if (reply->type == REDIS_REPLY_ERROR)
            fail_command(sender, (struct kw_arg){keys->data + at + 1, (size_t)keys->data[at]}, reply->str);
        freeReplyObject(reply);
    }
    kw_str_clear(&sender->sent_keys);
}

/* A batch consists of whole commands, so no reply is awaited while a command is partly sent. */
static void send_output(struct kw_restore_sender *sender) {
    read_replies(sender);
    for (size_t at = 0; at < sender->out.len && !sender->failed;) {
        ssize_t len = send(sender->node->link->fd, sender->out.data + at, sender->out.len - at, MSG_NOSIGNAL);
        if (len < 0 && errno != EINTR) fail_connection(sender, errno == EAGAIN ? "timed out" : strerror(errno));
        if (len > 0) at += (size_t)len;
    }
    sender->unconfirmed_bytes += sender->out.len;
    kw_str_clear(&sender->out);
}

void kw_restore_sender_flush(struct kw_restore_sender *sender) {
    send_output(sender);
    struct kw_str empty = sender->sent_keys;
    sender->sent_keys = sender->unsent_keys;
    sender->unsent_keys = empty;
    sender->is_partly_sent = false;
}

void kw_restore_sender_write(void *ctx, const void *bytes, size_t len) {
    struct kw_restore_sender *sender = ctx;
    kw_str_append(&sender->out, bytes, len);
    if (sender->out.len < BATCH_BYTES) return;
    send_output(sender);
    sender->is_partly_sent = true;
}

void kw_restore_sender_end_command(struct kw_restore_sender *sender, struct kw_arg key) {
    char len = (char)(key.len < KEY_SHOWN_BYTES ? key.len : KEY_SHOWN_BYTES);
    kw_str_append(&sender->unsent_keys, &len, 1);
    kw_str_append(&sender->unsent_keys, key.data, (size_t)len);
    if (sender->is_partly_sent || sender->out.len >= BATCH_BYTES) kw_restore_sender_flush(sender);
    if (sender->unconfirmed_bytes >= REPLICA_LAG_BYTES) (void)kw_restore_sender_finish(sender, REPLICA_WAIT_MS);
}

bool kw_restore_sender_finish(struct kw_restore_sender *sender, unsigned replica_ms) {
    kw_restore_sender_flush(sender);
    read_replies(sender);
    sender->unconfirmed_bytes = 0;
    if (sender->failed) return false;
    redisContext *link = sender->node->link;
    redisReply *info = kw_cli_link_command(link, "INFO replication");
    struct kw_node_info node;
    (void)kw_node_info_parse(&node, kw_redis_reply_string(info), strlen(kw_redis_reply_string(info)));
    long long replicas = node.replicas; /* without followers, which confirm nothing */
    redisReply *confirmed = kw_cli_link_command(link, "WAIT %lld %u", replicas, replica_ms);
    bool complete = kw_redis_reply_int(confirmed, -1) >= replicas;
    if (confirmed == NULL) fail_connection(sender, link->errstr);
    freeReplyObject(info);
    freeReplyObject(confirmed);
    return complete;
}

/*
 * Waits until every replica that a failover could promote has the writes. WAIT cannot show that, because it misses a
 * member whose link is down. The wait is limited: such a member leaves the set, or the primary loses its lease.
 */
static bool wait_for_members(struct kw_restore_sender *sender) {
    redisContext *link = sender->node->link;
    for (long long written = -1;; kw_process_pause_ms(MEMBER_POLL_MS)) {
        redisReply *reply = kw_cli_link_command(link, "INFO replication keyway");
        const char *text = kw_redis_reply_string(reply);
        struct kw_node_info info;
        bool is_known = kw_node_info_parse(&info, text, strlen(text));
        if (written < 0) written = info.offset;
        bool have_writes = kw_node_info_members_have(kw_arg_of(text), written);
        if (!is_known) fail_connection(sender, kw_redis_reply_error(reply, link->errstr));
        freeReplyObject(reply);

        if (!is_known) return false;
        if (kw_node_info_is_replica(&info) || kw_node_info_is_fenced(&info))
            return kw_backup_shards_postpone(sender->shards, "a primary has lost its lease");
        if (have_writes) return true;
    }
}

bool kw_restore_sender_confirm(struct kw_restore_sender *sender) {
    bool have_caught_up = kw_restore_sender_finish(sender, LAST_REPLICA_WAIT_MS);
    if (sender->failed || !wait_for_members(sender)) return false;
    if (have_caught_up) return true;
    kw_report_progress("The replicas of node %s are still catching up. Check them with `keyway-cli status`.",
                       sender->node->name);
    return true;
}

/*
 * Keeps the marks of this node's own connections, and replicates them. A mark travels as the argument of a PING, which
 * a server without the module ignores, and which never reaches an append-only file.
 *
 * The server must never reject a mark and then run the write after it, so KW.MARK is exempt from ACL rules and runs in
 * every state. Some states allow no replication, though. The mark is then owed, and is replicated before the next
 * command that could write.
 */
#include "module/marks/marks.h"

#include <endian.h>
#include <string.h>
#include <sys/queue.h>

#include "module/lease/fence.h"
#include "module/lib/assert.h"
#include "module/marks/mark_table.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/context.h"
#include "module/server/replication.h"

/* The argument of the PING is this text, followed by pairs of an ID and a number. Those are little-endian. */
#define MAGIC "KWM1"
enum { MAGIC_LEN = sizeof(MAGIC) - 1, MARK_LEN = 2 * sizeof(uint64_t), MARKS_PER_PING = 64, BUCKETS = 1024 };
enum { INLINE_MESSAGE_LEN = 256 };

struct connection {
    LIST_ENTRY(connection) entry, link_entry;
    uint64_t client_id;
    struct kw_mark mark;
    bool is_announced; /* the replicas have been sent the last mark that writes may follow */
    bool is_early;     /* the filter has sent that mark, and its command has yet to run */
    bool is_trusted;
};

static LIST_HEAD(, connection) connections[BUCKETS]; /* by client ID */
static LIST_HEAD(, connection) links[BUCKETS];       /* the same, by their own ID */
static bool has_unannounced;
static long long replicated_bytes;

bool kw_module_marks_are_owed;

/* ---- Connections */

static struct connection *find_by_client(uint64_t client_id) {
    struct connection *connection;
    LIST_FOREACH(connection, &connections[client_id % BUCKETS], entry) {
        if (connection->client_id == client_id) break;
    }
    return connection;
}

/* Returns the connection after `previous`, or the first one if that is NULL. */
static struct connection *next_connection(const struct connection *previous) {
    struct connection *next = previous ? LIST_NEXT(previous, entry) : NULL;
    for (size_t bucket = previous ? previous->client_id % BUCKETS + 1 : 0; !next && bucket < BUCKETS; bucket++)
        next = LIST_FIRST(&connections[bucket]);
    return next;
}

static struct connection *find_by_link(uint64_t link_id) {
    struct connection *connection;
    LIST_FOREACH(connection, &links[link_id % BUCKETS], link_entry) {
        if (connection->mark.link_id == link_id) break;
    }
    return connection;
}

static void remove_connection(struct connection *connection) {
    LIST_REMOVE(connection, entry);
    LIST_REMOVE(connection, link_entry);
    rm.Free(connection);
}

/* Returns true if the client will run no more commands. That fails if CLIENT has been renamed. */
static bool kill_client(uint64_t client_id) {
    return kw_server_call_integer(rm.Call(kw_context, "CLIENT", "ccl", "KILL", "ID", (long long)client_id), -1) >= 0;
}

/* ---- Replication */

struct message {
    char bytes[MAGIC_LEN + MARKS_PER_PING * MARK_LEN];
    size_t len;
};

static void begin_message(struct message *message) {
    memcpy(message->bytes, MAGIC, MAGIC_LEN);
    message->len = MAGIC_LEN;
}

static void add_mark(struct message *message, struct connection *connection) {
    KW_MODULE_ASSERT(message->len + MARK_LEN <= sizeof(message->bytes));
    const uint64_t pair[] = {htole64(connection->mark.link_id), htole64(connection->mark.number)};
    memcpy(message->bytes + message->len, pair, MARK_LEN);
    message->len += MARK_LEN;
    connection->is_announced = true;
}

static size_t stream_size(size_t len) {
    size_t size = strlen("*2\r\n$4\r\nPING\r\n$\r\n\r\n") + len;
    for (size_t rest = len; rest > 0; rest /= 10) size++;
    return size;
}

/* This fails only if PING has been renamed. The replicas then get no marks at all, which is safe. */
static void send_ping(rm_context *context, struct kw_text text) {
    if (KW_REPLICATE_KEYLESS(context, "PING", "Ab", text.data, text.len) == RM_OK)
        replicated_bytes += (long long)stream_size(text.len);
}

static void send_message(rm_context *context, struct message *message) {
    if (message->len > MAGIC_LEN) send_ping(context, (struct kw_text){message->bytes, message->len});
    begin_message(message);
}

/*
 * Returns true if no new write can start, so that a mark can wait. A fenced primary must not replicate one either. It
 * may have been replaced, and would need a full synchronization because its stream has outgrown that of its successor.
 */
static bool rejects_writes(void) {
    return kw_fence_is_rejecting || rm.GetContextFlags(kw_context) & (RM_IS_REPLICA | RM_IN_SCRIPT | RM_IS_LOADING);
}

bool kw_module_marks_can_replicate(void) {
    return !rejects_writes() && !rm.AvoidReplicaTraffic();
}

static void announce(rm_context *context, struct connection *connection) {
    struct message message;
    begin_message(&message);
    add_mark(&message, connection);
    send_message(context, &message);
}

static void announce_all(void) {
    struct message message;
    begin_message(&message);
    for (struct connection *at = next_connection(NULL); at; at = next_connection(at)) {
        if (!at->is_announced) add_mark(&message, at);
        if (message.len == sizeof(message.bytes)) send_message(kw_context, &message);
    }
    send_message(kw_context, &message);
    has_unannounced = kw_module_marks_are_owed = false;
    kw_replication_flush();
}

static void announce_later(struct connection *connection) {
    connection->is_announced = false;
    has_unannounced = true;
}

/*
 * Only that connection's writes depend on its mark. Rejecting those of an atomic slot import would lose them. Redis 7.0
 * does not tell who has sent a command, but it has no such imports.
 */
static bool may_follow_unannounced_mark(rm_command *command) {
    if (!rm.CommandFilterGetClientId) return true;
    const struct connection *connection = find_by_client(rm.CommandFilterGetClientId(command));
    return connection && !connection->is_announced;
}

bool kw_module_marks_before_command(rm_command *command) {
    if (rejects_writes()) return true;
    if (rm.AvoidReplicaTraffic()) return !may_follow_unannounced_mark(command);
    announce_all();
    return true;
}

void kw_module_marks_on_loop(void) {
    if (has_unannounced && kw_module_marks_can_replicate()) announce_all();
}

/* The replica may have restarted or loaded a snapshot. It would not know an idle connection until its next write. */
void kw_module_marks_on_replica_online(void) {
    for (struct connection *at = next_connection(NULL); at; at = next_connection(at)) announce_later(at);
}

/*
 * A server writes to its clients in the reverse order of their first output. If the replicas came first, a crash in
 * between would leave a successor with writes whose replies the proxy never gets. The filter runs before
 * authentication, but only the proxy knows the ID.
 */
void kw_module_marks_send_early(rm_command *command, uint64_t link_id, uint64_t number) {
    struct connection *connection = find_by_link(link_id);
    if (!connection || number <= connection->mark.number || !kw_module_marks_can_replicate()) return;
    if (rm.CommandFilterGetClientId && rm.CommandFilterGetClientId(command) != connection->client_id) return;

    connection->mark.number = number;
    connection->is_early = true;
    announce(kw_context, connection);
    kw_replication_flush();
}

/* The server would wrap two of them in MULTI, which also reaches the append-only file. */
bool kw_module_marks_stream(rm_context *context, const struct kw_streamed *message) {
    if (!kw_module_marks_can_replicate()) return false;
    char inline_text[INLINE_MESSAGE_LEN];
    size_t len = kw_seal_stream_len(message);
    char *text = len > sizeof(inline_text) ? rm.Alloc(len) : inline_text;
    kw_seal_stream_print(message, text);
    send_ping(context, (struct kw_text){text, len});
    if (text != inline_text) rm.Free(text);
    if (context == kw_context) kw_replication_flush();
    return true;
}

void kw_module_marks_close(rm_context *context, uint64_t number, const struct kw_streamed *seal) {
    struct connection *connection = find_by_client(rm.GetClientId(context));
    KW_MODULE_ASSERT(connection);
    if (number > connection->mark.number) connection->mark.number = number;
    if (seal && !kw_module_marks_stream(context, seal)) announce_later(connection);
}

void kw_module_marks_retract(uint64_t client_id, uint64_t number) {
    struct connection *connection = find_by_client(client_id);
    if (connection && number > 0 && connection->mark.number == number) connection->mark.number--;
}

/* The filter cannot tell the primary from a client. A client does not know the IDs, though, and cannot lower a mark. */
void kw_module_marks_on_ping(rm_command *ping) {
    if (rm.CommandFilterArgsCount(ping) != 2) return;
    struct kw_text marks = kw_argument(ping, 1);
    if (!kw_text_skip(&marks, MAGIC) || !kw_context_is_replica()) return;
    for (; marks.len >= MARK_LEN; marks = kw_text_from(marks, MARK_LEN)) {
        uint64_t pair[2];
        memcpy(pair, marks.data, MARK_LEN);
        kw_mark_table_put((struct kw_mark){le64toh(pair[0]), le64toh(pair[1]), .is_own = false});
    }
}

/* ---- Events */

void kw_module_marks_forget_client(uint64_t client_id) {
    struct connection *connection = find_by_client(client_id);
    if (!connection) return;
    kw_mark_table_put(connection->mark);
    remove_connection(connection);
    if (!next_connection(NULL)) has_unannounced = kw_module_marks_are_owed = false;
}

/*
 * A snapshot has no marks. One from another primary also voids what this node has told the proxies: it may have a write
 * that this node reported as missing. A proxy relies on a reply only as long as its connection lasts, so those end.
 */
void kw_module_marks_on_loading(uint64_t phase) {
    for (struct connection *connection; phase == RM_LOADING_FROM_PRIMARY && (connection = next_connection(NULL));) {
        uint64_t client_id = connection->client_id;
        remove_connection(connection);
        (void)kill_client(client_id);
    }
    kw_mark_table_clear();
}

/*
 * CLUSTER RESET turns a replica into an empty primary, which may then join as a new shard. Its old shard's connections
 * continue without it. If a slot migration brought it one of their later writes, it would report that one as missing.
 */
void kw_module_marks_on_flush(void) {
    if (!kw_context_is_replica()) kw_mark_table_clear();
}

void kw_module_marks_print_info(rm_info_context *info) {
    rm.InfoAddFieldLongLong(info, "mark_bytes", replicated_bytes);
}

/* ---- Commands */

static bool parse_link_id(const rm_string *string, uint64_t *link_id) {
    return kw_string_to_number(string, INT64_MAX, link_id) && *link_id != 0;
}

static int add_connection(rm_context *context, rm_string **argv, int argc, bool is_trusted) {
    uint64_t link_id, client_id = rm.GetClientId(context);
    if (argc != 2) return rm.WrongArity(context);
    if (!parse_link_id(argv[1], &link_id)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (find_by_client(client_id)) return rm.ReplyWithError(context, "ERR this connection already has an ID");

    struct connection *connection = rm.Calloc(1, sizeof(*connection));
    connection->client_id = client_id;
    connection->mark = (struct kw_mark){.link_id = link_id, .is_own = true};
    connection->is_trusted = is_trusted;
    LIST_INSERT_HEAD(&connections[client_id % BUCKETS], connection, entry);
    LIST_INSERT_HEAD(&links[link_id % BUCKETS], connection, link_entry);
    announce_later(connection);
    return rm.ReplyWithSimpleString(context, "OK");
}

int kw_module_marks_link_command(rm_context *context, rm_string **argv, int argc) {
    return add_connection(context, argv, argc, true);
}

int kw_module_marks_user_link_command(rm_context *context, rm_string **argv, int argc) {
    if (!kw_server_client_is_authenticated(context)) return rm.ReplyWithError(context, KW_NOT_AUTHENTICATED);
    return add_connection(context, argv, argc, kw_server_client_may_run(context, "kw.link"));
}

struct kw_marked_link kw_module_marks_link_of(uint64_t client_id) {
    const struct connection *connection = find_by_client(client_id);
    if (!connection) return (struct kw_marked_link){0};
    return (struct kw_marked_link){connection->mark.link_id, connection->mark.number, connection->is_trusted};
}

int kw_module_marks_set(rm_context *context, const rm_string *number_text) {
    uint64_t number;
    struct connection *connection = find_by_client(rm.GetClientId(context));
    if (!connection) return rm.ReplyWithError(context, KW_MARKS_NO_ID);
    if (!kw_string_to_number(number_text, INT64_MAX, &number)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    bool is_sent = connection->is_early && connection->mark.number == number;
    connection->is_early = false;
    connection->mark.number = number;

    if (!is_sent && kw_module_marks_can_replicate()) {
        announce(context, connection);
    } else if (!is_sent) {
        announce_later(connection);
        kw_module_marks_are_owed = true;
    }
    /* Any other reply would suggest to the proxy that the script has ended. */
    if (kw_context_is_in_script()) return rm.ReplyWithError(context, "BUSY The node is busy running a script.");
    return rm.ReplyWithLongLong(context, 1);
}

int kw_module_marks_query_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t link_id;
    if (argc != 2) return rm.WrongArity(context);
    if (!parse_link_id(argv[1], &link_id)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (kw_context_is_replica()) return rm.ReplyWithError(context, "TRYAGAIN a replica can still receive marks");

    /* The proxy has closed its end, but commands may still be in the socket. */
    const struct connection *open = find_by_link(link_id);
    if (open) {
        uint64_t client_id = open->client_id;
        if (client_id == rm.GetClientId(context) || !kill_client(client_id)) return rm.ReplyWithNull(context);
        kw_module_marks_forget_client(client_id); /* the server may free the client later */
    }
    const struct kw_mark *mark = kw_mark_table_get(link_id);
    /* A primary that has restarted knows no marks, but it is probably about to be replaced by a replica that does. */
    if (!mark && kw_fence_is_rejecting) return kw_fence_unleased_command(context, argv, argc);
    if (!mark) return rm.ReplyWithNull(context);
    rm.ReplyWithArray(context, 2);
    rm.ReplyWithLongLong(context, (long long)mark->number);
    return rm.ReplyWithLongLong(context, mark->is_own);
}

/*
 * On the wire, a 32-bit length in host byte order precedes each command. The descriptor is attached to the first byte
 * (SCM_RIGHTS). Reads never cross the end of a message, so a descriptor always belongs to the message being read.
 */
#include "base/net/channel.h"

#include <errno.h>
#include <poll.h>
#include <sys/queue.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/net/descriptors.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"

struct outgoing {
    STAILQ_ENTRY(outgoing) entry;
    int fd; /* owned; -1 if there is none or it has been sent */
    size_t sent, len;
    char bytes[];
};

struct kw_channel {
    uv_poll_t poll;
    int fd;
    const struct kw_channel_ops *ops; /* NULL until started */
    void *ctx;
    STAILQ_HEAD(, outgoing) queue; /* owned */
    bool send_failed, closed;
    /* The message being received. */
    uint32_t body_len;
    size_t received; /* bytes, including the length */
    char *body;      /* owned */
    struct kw_channel_message message;
};

union control {
    struct cmsghdr header;
    char bytes[CMSG_SPACE(sizeof(int))];
};

static void on_ready(uv_poll_t *poll, int status, int events);

static void watch(struct kw_channel *channel) {
    if (channel->ops && !channel->closed)
        uv_poll_start(&channel->poll, UV_READABLE | (STAILQ_EMPTY(&channel->queue) ? 0 : UV_WRITABLE), on_ready);
}

/* ---- sending */

static void drop_first(struct kw_channel *channel) {
    struct outgoing *out = STAILQ_FIRST(&channel->queue);
    STAILQ_REMOVE_HEAD(&channel->queue, entry);
    if (out->fd >= 0) kw_descriptors_close_copy(out->fd);
    explicit_bzero(out->bytes, out->len); /* it may hold secrets */
    kw_free(out);
}

static void fail_sending(struct kw_channel *channel) {
    channel->send_failed = true;
    while (!STAILQ_EMPTY(&channel->queue)) drop_first(channel);
    shutdown(channel->fd, SHUT_WR); /* the peer responds by closing its end */
}

static ssize_t send_some(int socket_fd, struct outgoing *out) {
    KW_ASSERT(out->sent < out->len);
    KW_ASSERT(out->fd < 0 || out->sent == 0); /* the descriptor is attached to the first byte */
    union control control = {.bytes = {0}};
    struct iovec iov = {out->bytes + out->sent, out->len - out->sent};
    struct msghdr header = {.msg_iov = &iov, .msg_iovlen = 1};
    if (out->fd >= 0) {
        header.msg_control = &control;
        header.msg_controllen = sizeof(control);
        control.header.cmsg_len = CMSG_LEN(sizeof(int));
        control.header.cmsg_level = SOL_SOCKET;
        control.header.cmsg_type = SCM_RIGHTS;
        memcpy(control.bytes + CMSG_LEN(0), &out->fd, sizeof(int));
    }
    return sendmsg(socket_fd, &header, MSG_DONTWAIT | MSG_NOSIGNAL);
}

static void send_queued(struct kw_channel *channel) {
    for (struct outgoing *out; (out = STAILQ_FIRST(&channel->queue));) {
        ssize_t sent = send_some(channel->fd, out);
        if (sent < 0) {
            if (errno != EAGAIN && errno != EINTR) fail_sending(channel);
            return;
        }
        if (out->fd >= 0) kw_descriptors_close_copy(out->fd);
        out->fd = -1;
        out->sent += (size_t)sent;
        if (out->sent == out->len) drop_first(channel);
    }
}

void kw_channel_send(struct kw_channel *channel, const struct kw_str *command, int fd) {
    KW_ASSERT(command->len <= UINT32_MAX);
    if (channel->send_failed) return;
    uint32_t len = (uint32_t)command->len;
    struct outgoing *out = kw_malloc(sizeof(*out) + sizeof(len) + len);
    *out = (struct outgoing){.fd = fd < 0 ? -1 : kw_descriptors_copy(fd), .len = sizeof(len) + len};
    memcpy(out->bytes, &len, sizeof(len));
    memcpy(out->bytes + sizeof(len), command->data, len);
    bool was_idle = STAILQ_EMPTY(&channel->queue);
    STAILQ_INSERT_TAIL(&channel->queue, out, entry);
    if (fd >= 0 && out->fd < 0) fail_sending(channel);
    if (!was_idle) return;
    send_queued(channel);
    if (!STAILQ_EMPTY(&channel->queue)) watch(channel);
}

void kw_channel_command(struct kw_channel *channel, int fd, const char *format, ...) {
    struct kw_str command = {0};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&command, 0, format, values);
    va_end(values);
    kw_channel_send(channel, &command, fd);
    explicit_bzero(command.data, command.len);
    kw_str_deinit(&command);
}

void kw_channel_record(struct kw_channel *channel, int fd, const char *type, const struct kw_args *record) {
    struct kw_str command = {0};
    kw_resp_command_start(&command, record->argc, "%s", type);
    kw_resp_command_append_args(&command, record->argv, record->argc);
    kw_channel_send(channel, &command, fd);
    kw_str_deinit(&command);
}

bool kw_channel_flush(struct kw_channel *channel) {
    while (!STAILQ_EMPTY(&channel->queue)) {
        poll(&(struct pollfd){.fd = channel->fd, .events = POLLOUT}, 1, -1);
        send_queued(channel);
    }
    return !channel->send_failed;
}

/* ---- receiving */

enum progress { PARTIAL, COMPLETE, ENDED };

static void clear_message(struct kw_channel *channel) {
    if (channel->message.fd >= 0) close(channel->message.fd);
    if (channel->body) explicit_bzero(channel->body, channel->body_len);
    kw_free(channel->body);
    kw_free(channel->message.argv);
    channel->body = NULL;
    channel->received = 0;
    channel->message = (struct kw_channel_message){.fd = -1};
}

/* Reads until the message has `total` bytes. The next of them belongs at `to`. */
static enum progress receive_until(struct kw_channel *channel, char *to, size_t total) {
    KW_ASSERT(channel->received <= total);
    while (channel->received < total) {
        union control control = {.bytes = {0}};
        struct iovec iov = {to, total - channel->received};
        struct msghdr header = {
            .msg_iov = &iov, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = CMSG_LEN(sizeof(int))};
        ssize_t count = recvmsg(channel->fd, &header, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
        if (count < 0 && (errno == EAGAIN || errno == EINTR)) return PARTIAL;
        if (count <= 0 || header.msg_flags & MSG_CTRUNC) return ENDED; /* truncation means no descriptor was free */
        if (header.msg_controllen > 0 && control.header.cmsg_type == SCM_RIGHTS) {
            if (channel->message.fd >= 0) close(channel->message.fd);
            memcpy(&channel->message.fd, control.bytes + CMSG_LEN(0), sizeof(int));
        }
        channel->received += (size_t)count;
        to += count;
    }
    return COMPLETE;
}

static bool parse_body(struct kw_channel *channel) {
    struct kw_channel_message *message = &channel->message;
    struct kw_resp_reader reader = kw_resp_reader_over(channel->body, channel->body_len);
    message->argc = kw_resp_take_array(&reader);
    message->argv = kw_calloc(message->argc + 1, sizeof(*message->argv));
    for (size_t i = 0; i < message->argc; i++) message->argv[i] = kw_resp_take_string(&reader);
    return message->argc > 0 && !reader.failed;
}

static enum progress receive(struct kw_channel *channel) {
    const size_t head = sizeof(channel->body_len);
    if (channel->message.argv) clear_message(channel);
    if (!channel->body) {
        enum progress progress = receive_until(channel, (char *)&channel->body_len + channel->received, head);
        if (progress != COMPLETE) return progress;
        channel->body = kw_malloc_try((size_t)channel->body_len + 1);
        if (!channel->body) return ENDED;
    }
    enum progress progress = receive_until(channel, channel->body + channel->received - head, head + channel->body_len);
    return progress == COMPLETE && !parse_body(channel) ? ENDED : progress;
}

struct kw_channel_message *kw_channel_wait(struct kw_channel *channel) {
    KW_ASSERT(!channel->ops); /* once started, the event loop receives the messages */
    enum progress progress;
    while ((progress = receive(channel)) == PARTIAL) poll(&(struct pollfd){.fd = channel->fd, .events = POLLIN}, 1, -1);
    return progress == COMPLETE ? &channel->message : NULL;
}

/* An error needs no handling here, because reading reports it after the remaining messages. */
static void on_ready(uv_poll_t *poll, int status KW_UNUSED, int events KW_UNUSED) {
    struct kw_channel *channel = poll->data;
    enum progress progress = PARTIAL;
    send_queued(channel);
    while (!channel->closed && (progress = receive(channel)) == COMPLETE)
        channel->ops->on_message(channel->ctx, &channel->message);
    if (progress == ENDED) channel->ops->on_end(channel->ctx);
    watch(channel);
}

/* ---- lifecycle */

struct kw_channel *kw_channel_new(int fd) {
    struct kw_channel *channel = kw_calloc(1, sizeof(*channel));
    channel->fd = fd;
    channel->message.fd = -1;
    STAILQ_INIT(&channel->queue);
    return channel;
}

void kw_channel_start(struct kw_channel *channel, uv_loop_t *loop, const struct kw_channel_ops *ops, void *ctx) {
    KW_ASSERT(!channel->ops);
    int err = uv_poll_init(loop, &channel->poll, channel->fd);
    KW_ASSERT(err == 0);
    channel->poll.data = channel;
    channel->ops = ops;
    channel->ctx = ctx;
    watch(channel);
}

static void channel_free(struct kw_channel *channel) {
    while (!STAILQ_EMPTY(&channel->queue)) drop_first(channel);
    clear_message(channel);
    close(channel->fd);
    kw_free(channel);
}

static void on_closed(uv_handle_t *handle) {
    channel_free(handle->data);
}

void kw_channel_close(struct kw_channel *channel) {
    if (!channel) return;
    KW_ASSERT(!channel->closed);
    channel->closed = true;
    if (channel->ops) {
        uv_close((uv_handle_t *)&channel->poll, on_closed);
    } else {
        channel_free(channel);
    }
}

/* The input state of a client, shared by intake.c, which parses commands, and dispatch/dispatch.c, which runs them. */
#pragma once

#include "base/outq.h"
#include "base/resp/request_parser.h"
#include "proxy/core/pipeline.h"

struct kw_command;
struct kw_session;
struct kw_str;

/* A large payload of the frame being received. */
struct kw_big {
    size_t at; /* offset in the partial-frame buffer where it belongs */
    struct kw_outq data;
};

/* A partially received frame, and the buffered input after it. */
struct kw_intake {
    struct kw_request_parser parse;
    struct kw_chunk *partial; /* owned; the frame's bytes without its large payloads */
    struct kw_big *bigs;      /* owned; one per large argument, in order */
    unsigned big_count;
    size_t big_left;         /* remaining bytes of the current payload */
    size_t big_bytes;        /* total size of `bigs` */
    struct kw_upload upload; /* streaming state; the pipeline points to it */
    bool streaming;          /* the frame is being streamed or discarded */
    bool ready;              /* the frame in `partial` is complete and waiting to run */
    struct kw_outq backlog;  /* received but not parsed yet */
    uint64_t received_us;    /* when the backlog's first byte arrived */
};

/* A complete command, as passed to kw_session_reader.frame. */
struct kw_frame_source {
    const struct kw_request_parser *parse;
    const char *base;       /* the frame's first byte */
    struct kw_chunk *chunk; /* holds the frame at `off` */
    size_t off;
    size_t len;
    struct kw_big *bigs;
    unsigned big_count;
    const struct kw_command *original_cmd;  /* the client's command if another is sent instead, or NULL */
    const struct kw_frame_source *original; /* the frame that the client sent, if this is a rewrite of it; or NULL */
};

/* Returns the frame that the client sent. */
static inline const struct kw_frame_source *kw_intake_client_frame(const struct kw_frame_source *frame) {
    return frame->original ? frame->original : frame;
}

/*
 * Appends the client's frame to `kept`: see core/client_command.h. Call it before a request takes the large arguments.
 */
void kw_intake_keep_client_frame(const struct kw_frame_source *frame, struct kw_worker *worker, struct kw_outq *kept);

void kw_intake_bytes(struct kw_session *session, struct kw_chunk *chunk, size_t off, size_t len);
void kw_intake_resume(struct kw_session *session);
void kw_intake_free(struct kw_session *session);
bool kw_intake_waiting(const struct kw_session *session);
/* Appends the input that has not run yet. The current frame must have no large argument. */
void kw_intake_copy(const struct kw_session *session, struct kw_str *out);
/* Inserts a copy of the bytes before the buffered input. No frame may be in progress. */
void kw_intake_prepend(struct kw_session *session, const char *bytes, size_t len);
/* Return the unparsed input bytes, and the total buffered input bytes. */
size_t kw_intake_backlog(const struct kw_session *session);
size_t kw_intake_bytes_held(const struct kw_session *session);

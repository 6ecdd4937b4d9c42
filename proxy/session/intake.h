/* Internals of the intake, for intake.c and dispatch/run.c, which runs what has been received. */
#ifndef KW_PROXY_SESSION_INTAKE_H
#define KW_PROXY_SESSION_INTAKE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/buffer.h"
#include "base/resp/request.h"
#include "proxy/core/pipeline.h"

struct kw_command;

/* A large payload of the frame being received. */
struct kw_big {
    size_t at; /* its place: an offset in the carry */
    struct kw_outq data;
};

/* A frame that has not arrived whole, and bytes behind it that must wait. */
struct kw_intake {
    struct kw_request_parse parse;
    struct kw_chunk *carry; /* own; the frame's bytes without large payloads; carry->len is their number */
    struct kw_big *bigs;    /* own; one for each large argument, in order */
    unsigned big_count;
    size_t big_left;         /* of the payload being received, bytes */
    size_t big_bytes;        /* kept in bigs */
    struct kw_upload upload; /* the frame as it flows through; the pipeline refers to it */
    bool streaming;          /* the frame flows through, or is dropped */
    bool ready;              /* the carried frame is complete and waits to be run */
    struct kw_outq backlog;  /* received, not looked at yet */
    uint64_t came_us;        /* when the first of it arrived */
};

/* A command whose frame is complete, as kw_session_reader.frame gets it. */
struct kw_frame_source {
    const struct kw_request_parse *parse;
    const char *base;       /* the frame's first byte */
    struct kw_chunk *chunk; /* that holds it, at `off` */
    size_t off;
    size_t len;
    struct kw_big *bigs;
    unsigned big_count;
    const struct kw_command *as; /* the client's command, when another one is sent in its place; else NULL */
};
#endif

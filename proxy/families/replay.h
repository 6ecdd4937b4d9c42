/*
 * Maps a client's requests again after the key families have changed. Such a request is outdated. When it is certain
 * that it has not run, it is withdrawn (order/queue.h), and keeps its place in the client's queue. At the head
 * of the queue, it is replaced by the client's command (core/client_command.h), which may take another route now. An
 * EXEC whose watch has been renewed (request/watch/watch_renewal.h) is resent in the same way. Worker thread only.
 */
#pragma once

struct kw_session;

/* Resends what has been withdrawn of the client's first request. Call it while pipeline->has_outdated is set. */
void kw_family_replay_withdrawn(struct kw_session *session);
